//! Every error that the HTTP layer itself returns, with its status, stable code and default remedy.
//! Errors from the state machine are in `aegis_updates_cluster::state_machine::refusal`.

use axum::http::StatusCode;

use super::error::Problem;

/// Defines `Kind` from rows of: variant, HTTP status, error code and default remedy.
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

            /// Builds the error response. `error` is one sentence that describes what went wrong.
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
    // Routing and transport.
    UnknownRoute NOT_FOUND "unknown_route"
        "check the path; `GET /openapi.json` lists the API's routes",
    MethodNotAllowed METHOD_NOT_ALLOWED "method_not_allowed"
        "use a method listed in the Allow header",
    MalformedPath BAD_REQUEST "malformed_path"
        "percent-encode the path as UTF-8",
    BodyTooLarge PAYLOAD_TOO_LARGE "body_too_large"
        "send a smaller request body",
    BodyTooSlow REQUEST_TIMEOUT "body_too_slow"
        "retry the request",
    // Authentication, authorization and rate limits.
    Unauthorized UNAUTHORIZED "unauthorized"
        "pass a token with `--token-file` or AEGIS_UPDATES_TOKEN (`Authorization: Bearer TOKEN` in the API); to create one, run `aegis-updates token create --role ROLE`",
    Forbidden FORBIDDEN "forbidden"
        "use a token with the required role",
    UnknownHost FORBIDDEN "unknown_host"
        "open the page by IP address, or add the hostname to `listen.page_names` in this daemon's configuration",
    RateLimited TOO_MANY_REQUESTS "rate_limited"
        "retry after the delay in the Retry-After header",
    TooManyWatchers TOO_MANY_REQUESTS "too_many_watchers"
        "connect to another member, or poll the plan",
    // The content of the request.
    UnknownParameter BAD_REQUEST "unknown_parameter"
        "remove the parameter or correct its name",
    DuplicateParameter BAD_REQUEST "duplicate_parameter"
        "specify the parameter only once",
    MalformedParameter BAD_REQUEST "malformed_parameter"
        "correct or remove the parameter",
    MalformedBody BAD_REQUEST "malformed_body"
        "send a JSON object that matches this route's schema in `GET /openapi.json`",
    UnknownField BAD_REQUEST "unknown_field"
        "remove the field or correct its name",
    UnknownRelease UNPROCESSABLE_ENTITY "unknown_release"
        "pass `--url URL` or `--file FILE`, or configure a source: `aegis-updates release trust ROOT --at URL` for signed releases, `aegis-updates cluster set --release-source URL` for unsigned ones",
    NoDigest UNPROCESSABLE_ENTITY "no_digest"
        "pass the expected digest with `--sha256 DIGEST`",
    BeingFetched SERVICE_UNAVAILABLE "being_fetched"
        "retry the request; the download continues in the background",
    UntrustedRepository UNPROCESSABLE_ENTITY "untrusted_repository"
        "check that the URL and root.json match those that the repository's owner published; if the cluster cannot reach the repository, run `aegis-updates release trust ROOT --at URL --copy COPY`",
    ReleaseRefused UNPROCESSABLE_ENTITY "release_refused"
        "roll a release listed by `aegis-updates release list`; a host runs unsigned releases only if `origins.allow_unsigned` is set in its configuration",
    ArtifactRefused UNPROCESSABLE_ENTITY "artifact_refused"
        "fix the reported problem and retry",
    NoArtifact NOT_FOUND "no_artifact"
        "try another member; a member does not serve binaries if `origins.shares` is false or the sharing policy is off",
    NoSuchRelease NOT_FOUND "no_such_release"
        "run `aegis-updates release list` to see the signed releases",
    BeyondTheEnd RANGE_NOT_SATISFIABLE "beyond_the_end"
        "request a range within the file",
    JournalUnreadable INTERNAL_SERVER_ERROR "journal_unreadable"
        "read the journal from another member, and check this member's disk and its daemon's log",
    NoLog NOT_FOUND "no_log"
        "read the log on that host",
    CopiesUnavailable NOT_FOUND "copies_unavailable"
        "check that the node's daemon is running and up to date, and that its host has a data directory",
    UnknownCopy NOT_FOUND "unknown_copy"
        "run `aegis-updates node copies NODE` to list the copies",
    CopyNotDeleted CONFLICT "copy_not_deleted"
        "fix the reported problem, and run `aegis-updates node copies NODE` to see whether the copy still exists",
    MalformedReason BAD_REQUEST "malformed_reason"
        "send the reason as UTF-8 text",
    ReasonRequired BAD_REQUEST "reason_required"
        "pass `--reason REASON` (the X-Reason header in the API)",
    MalformedIdempotencyKey BAD_REQUEST "malformed_idempotency_key"
        "use 1 to 255 visible ASCII characters, such as a UUID",
    MalformedRevision BAD_REQUEST "malformed_revision"
        "use the value of the plan's ETag header",
    MalformedName BAD_REQUEST "malformed_name"
        "use 1 to 63 lowercase letters, digits and hyphens, not starting with a hyphen",
    AmbiguousNode BAD_REQUEST "ambiguous_node"
        "name the node as `aegis-updates status` does",
    DuplicateNodes BAD_REQUEST "duplicate_nodes"
        "list each node only once",
    TooManyNames BAD_REQUEST "too_many_names"
        "shorten the list; split cache keys over several requests",
    MalformedPlanId BAD_REQUEST "malformed_plan_id"
        "use an ID such as p-17; run `aegis-updates plan list` to see the plans",
    MalformedTokenId BAD_REQUEST "malformed_token_id"
        "use 1 to 63 lowercase letters, digits and hyphens, not starting with a hyphen",
    MalformedRole BAD_REQUEST "malformed_role"
        "use viewer, operator, approver, admin or node",
    // An invalid position in the journal.
    MalformedPlace BAD_REQUEST "malformed_place"
        "use a cursor or event ID from an earlier response, such as 1234.0",
    MalformedDuration BAD_REQUEST "malformed_duration"
        "use a duration such as 30s",
    MalformedVersion BAD_REQUEST "malformed_version"
        "use a version such as 1.2.3",
    MalformedSha256 BAD_REQUEST "malformed_sha256"
        "use 64 hexadecimal digits, or a line of `sha256sum` output",
    MalformedUrl BAD_REQUEST "malformed_url"
        "use an http or https URL without a username or password",
}
