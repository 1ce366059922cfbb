//! What can be wrong with a request before the core hears of it: the closed list, each with its status,
//! its stable code and what to do. The core's own refusals are `machine::refusal`.

use axum::http::StatusCode;

use super::error::Problem;

macro_rules! kinds {
    ($($kind:ident $status:ident $code:literal $remedy:literal,)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Kind {
            $($kind,)*
        }

        impl Kind {
            pub const ALL: &[Self] = &[$(Self::$kind,)*];

            pub const fn code(self) -> &'static str {
                match self {
                    $(Self::$kind => $code,)*
                }
            }

            pub const fn status(self) -> StatusCode {
                match self {
                    $(Self::$kind => StatusCode::$status,)*
                }
            }

            /// `error` is one sentence about what was met.
            pub fn problem(self, error: impl Into<String>) -> Problem {
                let remedy = match self {
                    $(Self::$kind => $remedy,)*
                };
                Problem::new(self.status(), self.code(), error, remedy)
            }
        }
    };
}

kinds! {
    // The way in.
    UnknownRoute NOT_FOUND "unknown_route"
        "correct the path; all routes are below /api/v1/updates",
    MethodNotAllowed METHOD_NOT_ALLOWED "method_not_allowed"
        "use a method that the Allow header names",
    MalformedPath BAD_REQUEST "malformed_path"
        "correct the path",
    BodyTooLarge PAYLOAD_TOO_LARGE "body_too_large"
        "send less",
    BodyTooSlow REQUEST_TIMEOUT "body_too_slow"
        "send it again",
    // Who asks, and how often.
    Unauthorized UNAUTHORIZED "unauthorized"
        "send `Authorization: Bearer …` with a token from `aegis-updates token create`; the command line takes it from --token-file or AEGIS_UPDATES_TOKEN",
    Forbidden FORBIDDEN "forbidden"
        "use a token with that role",
    UnknownHost FORBIDDEN "unknown_host"
        "open the page by its IP address, or add that name to listen.page_names in this daemon's configuration",
    RateLimited TOO_MANY_REQUESTS "rate_limited"
        "wait as long as Retry-After says",
    TooManyWatchers TOO_MANY_REQUESTS "too_many_watchers"
        "follow at another member, or poll the plan",
    // What is asked.
    UnknownParameter BAD_REQUEST "unknown_parameter"
        "leave it out, or correct its name",
    DuplicateParameter BAD_REQUEST "duplicate_parameter"
        "give it once",
    MalformedParameter BAD_REQUEST "malformed_parameter"
        "correct the parameter, or leave it out",
    MalformedBody BAD_REQUEST "malformed_body"
        "send a JSON object with the fields of this route",
    UnknownField BAD_REQUEST "unknown_field"
        "leave the field out, or correct its name",
    UnknownRelease UNPROCESSABLE_ENTITY "unknown_release"
        "say where it is, `--url URL` or `--file FILE`; or where all are: `aegis-updates release trust` for signed ones, `aegis-updates cluster set --release-source URL` for others",
    NoDigest UNPROCESSABLE_ENTITY "no_digest"
        "say what must arrive: `--sha256 DIGEST`",
    BeingFetched SERVICE_UNAVAILABLE "being_fetched"
        "ask again: it goes on meanwhile",
    UntrustedRepository UNPROCESSABLE_ENTITY "untrusted_repository"
        "look whether URL and root are those that its owner published; where no web server is reached, add `--copy COPY`",
    ReleaseRefused UNPROCESSABLE_ENTITY "release_refused"
        "roll what `aegis-updates release list` shows; a host runs others only with origins.allow_unsigned in its own configuration",
    ArtifactRefused UNPROCESSABLE_ENTITY "artifact_refused"
        "mend what it says, and repeat it",
    NoArtifact NOT_FOUND "no_artifact"
        "ask another member; one whose origins.shares is false sends nothing",
    NoSuchRelease NOT_FOUND "no_such_release"
        "`aegis-updates release list` shows what is signed",
    BeyondTheEnd RANGE_NOT_SATISFIABLE "beyond_the_end"
        "ask for bytes that the file has",
    NoPlanMeant CONFLICT "no_plan_meant"
        "name the plan, below /plans; `aegis-updates plan list` shows them",
    NoLog NOT_FOUND "no_log"
        "look on that host; where systemd or PM2 keeps the database, with `journalctl -u UNIT` or `pm2 logs NAME`",
    MalformedReason BAD_REQUEST "malformed_reason"
        "send the reason as UTF-8 text",
    ReasonRequired BAD_REQUEST "reason_required"
        "send it in the header X-Reason, or with `--reason`",
    MalformedIdempotencyKey BAD_REQUEST "malformed_idempotency_key"
        "use 1 to 255 visible ASCII characters, a UUID for example",
    MalformedRevision BAD_REQUEST "malformed_revision"
        "send the number that ETag gave",
    MalformedName BAD_REQUEST "malformed_name"
        "names are 1 to 63 of a-z, 0-9 and -, and do not begin with -",
    DuplicateNodes BAD_REQUEST "duplicate_nodes"
        "name each node once",
    TooManyNames BAD_REQUEST "too_many_names"
        "name each node once",
    MalformedPlanId BAD_REQUEST "malformed_plan_id"
        "ids look like p-17; `aegis-updates plan list` shows them",
    MalformedTokenId BAD_REQUEST "malformed_token_id"
        "ids are 1 to 63 of a-z, 0-9 and -, and do not begin with -",
    MalformedRole BAD_REQUEST "malformed_role"
        "choose one of them",
    MalformedPlace BAD_REQUEST "malformed_place"
        "use an id as an answer gave it, as in 1234.0",
    MalformedDuration BAD_REQUEST "malformed_duration"
        "write for example 30s",
    MalformedVersion BAD_REQUEST "malformed_version"
        "write for example 1.2.3",
    MalformedSha256 BAD_REQUEST "malformed_sha256"
        "give the 64 hexadecimal digits, or the line, that `sha256sum` prints",
    MalformedUrl BAD_REQUEST "malformed_url"
        "give an http or https URL without user or password",
}
