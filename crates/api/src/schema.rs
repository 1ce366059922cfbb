//! Types that only supply the schema of a field in the OpenAPI document.
//!
//! The server receives the string fields as plain strings and parses them itself, so that each kind
//! of malformed value gets its own error code.

use aegis_updates_model::base::text::described_as_text;

/// The lifetime of a token, a hold (a temporary block on updates) or a node's drain.
pub struct Lifetime;
/// A release's version.
pub struct Version;
/// The URL of a release's binary.
pub struct Url;
/// The key of a cached value.
pub struct CacheKey;
/// The owner of a hold.
pub struct Holder;

// The arguments are the type, a regular expression, an example and a description.
described_as_text!(
    Lifetime,
    "^ *[+0-9Pp][0-9A-Za-z.,: ]+$",
    "90d",
    "The lifetime of a token (up to 366 days), a hold (up to 30 days) or a drain (up to 7 days)."
);
described_as_text!(
    Version,
    "^\\s*[vV]?[0-9]+\\.[0-9]+\\.[0-9]+(-[0-9A-Za-z.-]+)?(\\+[0-9A-Za-z.-]+)?\\s*$",
    "1.2.3",
    "A semantic version. Pre-release and build suffixes are also accepted."
);
described_as_text!(
    Url,
    "^[^:]+:.+$",
    "https://releases.example.com/aegis-1.2.3",
    "An http, https or file URL without a username or password."
);
described_as_text!(
    CacheKey,
    "^[a-zA-Z0-9][ -~]{0,254}$",
    "shop/price list",
    "A cache key: up to 255 printable ASCII characters, starting with a letter or digit."
);
described_as_text!(
    Holder,
    "^.+$",
    "anna@db1",
    "The owner of a hold, as returned in `id` by `GET /holds`."
);
