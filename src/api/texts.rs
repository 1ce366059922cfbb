//! Texts of requests that are read by hand, so that each way of being malformed has its own code: here they are
//! only described.

use crate::base::text::described_as_text;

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
    "How long a token is good: up to 366 days."
);
described_as_text!(
    Version,
    "^[0-9]{1,5}\\.[0-9]{1,5}\\.[0-9]{1,5}$",
    "1.2.3",
    "A semantic version; labels behind it are understood too."
);
described_as_text!(
    Url,
    "^(https?|file)://[a-z0-9.-]{1,60}(/[a-zA-Z0-9._-]{1,60}){1,8}$",
    "https://releases.example.com/aegis-1.2.3",
    "An http or https URL without user or password, or a file's."
);
described_as_text!(
    CacheKey,
    "^[a-zA-Z0-9][ -~]{0,254}$",
    "shop/price list",
    "Under which a value is cached: up to 255 printable ASCII characters, the first a letter or a digit."
);
described_as_text!(
    Holder,
    "^.+$",
    "anna@db1",
    "Whose hold it is: the `id` that `GET /holds` gives."
);
