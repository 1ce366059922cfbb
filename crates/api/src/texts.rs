//! Texts of requests that are read by hand, so that each way of being malformed has its own code: here they are
//! only described.

use aegis_updates_core::base::text::described_as_text;

/// How long a token is good, or a hold or drain lasts.
pub struct Lifetime;
/// Of a release.
pub struct Version;
/// Of a release's binary.
pub struct Url;
/// Under which a value is cached.
pub struct CacheKey;
/// Who holds rolls.
pub struct Holder;

described_as_text!(
    Lifetime,
    "^([1-9]|[1-9][0-9]|[12][0-9][0-9]|3[0-5][0-9])(s|m|min|h|d)$",
    "90d",
    "The lifetime of a token (up to 366 days), a hold (up to 30 days) or a drain (up to 7 days)."
);
described_as_text!(
    Version,
    "^[0-9]{1,5}\\.[0-9]{1,5}\\.[0-9]{1,5}$",
    "1.2.3",
    "A semantic version. Pre-release and build suffixes are also accepted."
);
described_as_text!(
    Url,
    "^(https?|file)://[a-z0-9.-]{1,60}(/[a-zA-Z0-9._-]{1,60}){1,8}$",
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
