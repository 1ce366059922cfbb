//! Downloads from origins: the web servers and local files that the cluster's allow list permits as
//! release sources.
//!
//! Redirects are followed here instead of in `reqwest`, so that each hop is checked against the
//! allow list and gets only the headers that are configured for its URL.

use std::time::Duration;

use aegis_updates_host_os::guarded;
use aegis_updates_http_client as http_client;
use aegis_updates_http_client::TlsTrust;
use aegis_updates_model::base::address::redact_url;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::plans::origins::{NotAllowed, Origins, same_origin, upload_node};
use futures_util::future::BoxFuture;
use hyper::body::Bytes;
use jiff::fmt::rfc2822::DateTimeParser;
use reqwest::header::{CONTENT_LENGTH, CONTENT_RANGE, DATE, LOCATION, RANGE, RETRY_AFTER};
use reqwest::redirect::Policy;
use reqwest::{Method, Response};
use tokio::io::AsyncReadExt;
use tokio::time::{sleep, timeout};
use url::Url;

use super::fetch_config::{FetchConfig, Proxies, ScopedHeader, headers_for};
use super::fetch_error::{FetchError, endpoint_name};
use super::source::{ArtifactSource, ByteCounter, FROM_ORIGIN, Transfer};
use crate::binary::Error;
use crate::binary::error::staging_error;

/// Enough for a release page, its object store and a load balancer or two. More indicates a loop.
const REDIRECTS_MAX: usize = 5;
/// Delay between attempts to resume an interrupted download. The transfer's minimum rate limits how
/// long the attempts continue.
const RESUME_RETRY_DELAY: Duration = Duration::from_secs(1);

/// How often to repeat a request that the origin rejects as rate-limited, and the longest delay to
/// accept. A longer one would violate the transfer's minimum rate.
const RATE_LIMIT_RETRIES: u32 = 3;
const RETRY_AFTER_MAX: Duration = Duration::from_secs(20);

/// Downloads releases from an allow list of origins, over HTTP, over HTTPS or from `file://` URLs.
///
/// A redirect to a different origin is followed only if the list also allows the target, and never
/// from HTTPS to HTTP. Pass the client to `download_binary`.
pub struct Client {
    http: reqwest::Client,
    origins: Origins,
    proxies: Proxies,
    headers: Vec<ScopedHeader>,
    /// How long to wait for the response headers.
    response_timeout: Duration,
}

/// The allowed URL of one artifact, usable as an `ArtifactSource`.
pub struct Origin<'a> {
    client: &'a Client,
    url: Url,
    /// The URL without secrets, for logs and errors.
    display_url: String,
}

impl Client {
    /// Creates a client that downloads only from `origins`.
    ///
    /// The second argument holds the `[origins]` settings for the proxy, CA file and request
    /// headers. Pass `&Default::default()` to use the environment's proxy variables and the
    /// system's CA certificates. `connect_timeout` limits each connection attempt, and the response
    /// headers must arrive within 1.5 times that.
    ///
    /// # Errors
    ///
    /// Returns an error if the proxy address is invalid, if the CA file or the headers file is
    /// unreadable or malformed, or if the HTTP client cannot be created.
    pub fn new(
        origins: Origins,
        config: &FetchConfig,
        connect_timeout: Duration,
    ) -> Result<Self, Error> {
        let proxies = config.proxies(|name| std::env::var(name).ok());
        let build = |trust| {
            let builder = http_client::builder(trust)
                .redirect(Policy::none())
                .connect_timeout(connect_timeout);
            Ok::<_, Error>(proxies.apply(builder)?.build())
        };
        // A host with no CA certificates can still download over plain HTTP and from files.
        let http = match build(config.trust()?)? {
            Ok(http) => Ok(http),
            Err(_) => build(TlsTrust::NoCertificates)?,
        };
        let http = http.map_err(|error| Error::Origin {
            url: "release downloads".to_owned(),
            doing: "create the HTTP client for",
            trouble: FetchError::Other {
                why: http_client::root_cause(&error),
            },
        })?;
        Ok(Self {
            http,
            origins,
            headers: config.headers()?,
            proxies,
            response_timeout: connect_timeout.mul_f32(1.5),
        })
    }

    /// Sets how long to wait for the response headers, for origins that connect at once but are
    /// slow to respond.
    #[must_use]
    pub fn with_response_timeout(self, response_timeout: Duration) -> Self {
        Self {
            response_timeout,
            ..self
        }
    }

    /// Returns up to `count` bytes from the start of the file at `url`.
    pub(crate) async fn first_bytes(&self, url: &str, count: usize) -> Result<Vec<u8>, Error> {
        let (origin, mut bytes) = (self.at(url)?, Vec::new());
        if origin.url.scheme() == "file" {
            let path = origin.url.to_file_path().unwrap_or_default();
            let read = async {
                open_local(path.clone())
                    .await?
                    .take(count as u64)
                    .read_to_end(&mut bytes)
                    .await
            };
            read.await.map_err(staging_error("read", &path))?;
            return Ok(bytes);
        }
        let mut response = origin
            .request(Method::GET, Some(format!("bytes=0-{}", count - 1)))
            .await?;
        while bytes.len() < count {
            match response
                .chunk()
                .await
                .map_err(|error| origin.read_error(&error))?
            {
                Some(chunk) => bytes.extend_from_slice(&chunk),
                None => break,
            }
        }
        Ok(bytes)
    }

    /// Returns the size in bytes of the file at `url`, or `None` if the origin does not report it.
    ///
    /// If the server rejects `HEAD` or omits the length, this sends a `GET` and closes the
    /// connection after the response headers.
    ///
    /// # Errors
    ///
    /// Returns an error if the URL or a redirect is not allowed, if the server is unreachable or
    /// responds with an error status, or if a local file is inaccessible.
    pub async fn size(&self, url: &str) -> Result<Option<u64>, Error> {
        let origin = self.at(url)?;
        // An uploaded file is stored on a cluster member, so there is no server to ask.
        if origin.upload_node().is_some() {
            return Ok(None);
        }
        if origin.url.scheme() == "file" {
            let path = origin.url.to_file_path().unwrap_or_default();
            let metadata = tokio::fs::metadata(&path).await;
            let metadata = metadata.map_err(staging_error("stat", &path));
            return metadata.map(|file| Some(file.len()));
        }
        let size = |response: &Response| {
            let length = response.headers().get(CONTENT_LENGTH);
            length.and_then(|value| value.to_str().ok()?.parse().ok())
        };
        let head_size = match origin.request(Method::HEAD, None).await {
            Err(Error::OriginRefused { .. }) => None,
            head_size => size(&head_size?),
        };
        match head_size {
            None => Ok(size(&origin.request(Method::GET, None).await?)),
            known => Ok(known),
        }
    }

    /// Checks `url` against the allow list and returns it as a download source. Sends no request.
    ///
    /// # Errors
    ///
    /// Returns an error if the URL is invalid or not allowed.
    pub fn at(&self, url: &str) -> Result<Origin<'_>, Error> {
        Ok(Origin {
            client: self,
            url: self.origins.check(url)?,
            display_url: redact_url(url),
        })
    }

    /// Like `send_once`, but waits and retries if the origin asks for that.
    async fn send(
        &self,
        method: Method,
        url: &Url,
        range: Option<&str>,
    ) -> Result<Response, FetchError> {
        let mut retries = 0;
        loop {
            let response = self.send_once(method.clone(), url, range).await?;
            match retry_delay(&response).filter(|_| retries < RATE_LIMIT_RETRIES) {
                Some(delay) => sleep(delay).await,
                None => return Ok(response),
            }
            retries += 1;
        }
    }

    /// Sends one request, without following redirects. `range` is the value of that header.
    async fn send_once(
        &self,
        method: Method,
        url: &Url,
        range: Option<&str>,
    ) -> Result<Response, FetchError> {
        let request = self.http.request(method, url.clone());
        let mut request = request.headers(headers_for(&self.headers, url));
        if let Some(range) = range {
            request = request.header(RANGE, range);
        }
        let request = request.send();
        let proxy = self.proxies.for_url(url);
        match timeout(self.response_timeout, request).await {
            Ok(response) => response.map_err(|error| FetchError::classify(&error, url, proxy)),
            Err(_) => Err(FetchError::ResponseTimeout {
                at: endpoint_name(url, proxy.as_deref()),
                within: self.response_timeout,
            }),
        }
    }
}

/// Returns how long a 429 or 503 response asks the client to wait, if that is acceptable.
fn retry_delay(response: &Response) -> Option<Duration> {
    let retry_after = response
        .headers()
        .get(RETRY_AFTER)
        .and_then(|value| value.to_str().ok());
    let delay = match (response.status().as_u16(), retry_after) {
        (429 | 503, Some(text)) => text.parse().map(Duration::from_secs).ok().or_else(|| {
            // An HTTP date, which is relative to the server's own clock.
            let date = response.headers().get(DATE)?.to_str().ok()?;
            let [now, until] =
                [date, text].map(|it| DateTimeParser::new().parse_timestamp(it).ok());
            Some(until?.duration_since(now?).try_into().unwrap_or_default())
        })?,
        (429, None) => RESUME_RETRY_DELAY,
        _ => return None,
    };
    (delay <= RETRY_AFTER_MAX).then_some(delay)
}

impl ArtifactSource for Origin<'_> {
    fn counter(&self) -> &'static ByteCounter {
        &FROM_ORIGIN
    }

    fn name(&self) -> &str {
        &self.display_url
    }

    fn send<'a>(&'a self, transfer: &'a mut Transfer) -> BoxFuture<'a, Result<(), Error>> {
        match self.url.scheme() {
            "file" => Box::pin(self.read_local_file(transfer)),
            _ => Box::pin(self.fetch(transfer)),
        }
    }
}

impl Origin<'_> {
    /// For an `upload://` URL, returns the node that received the upload.
    pub fn upload_node(&self) -> Option<NodeName> {
        upload_node(&self.url)
    }

    fn read_error(&self, error: &reqwest::Error) -> Error {
        Error::Origin {
            url: self.display_url.clone(),
            doing: "read the response from",
            trouble: FetchError::Other {
                why: http_client::root_cause(error),
            },
        }
    }

    /// Requests the content or a byte range of it, and follows redirects until it gets a successful
    /// response.
    async fn request(&self, method: Method, range: Option<String>) -> Result<Response, Error> {
        let mut url = self.url.clone();
        for _ in 0..=REDIRECTS_MAX {
            let response = self
                .client
                .send(method.clone(), &url, range.as_deref())
                .await;
            let response = response.map_err(|trouble| Error::Origin {
                url: redact_url(url.as_str()),
                doing: "fetch",
                trouble,
            })?;
            if response.status().is_success() {
                return Ok(response);
            }
            url = self.redirect_target(&url, &response)?;
        }
        Err(Error::TooManyRedirects {
            url: self.display_url.clone(),
            max: REDIRECTS_MAX,
        })
    }

    /// Returns the target of a redirect. Fails if the response is not a redirect or the target is
    /// not allowed.
    fn redirect_target(&self, from: &Url, response: &Response) -> Result<Url, Error> {
        let status = response.status();
        let location = response.headers().get(LOCATION);
        let location = location.filter(|_| status.is_redirection());
        let Some(target) = location.and_then(|value| from.join(value.to_str().ok()?).ok()) else {
            return Err(Error::OriginRefused {
                url: redact_url(from.as_str()),
                status: status.as_u16(),
                proxy: self.client.proxies.for_url(from),
            });
        };
        if same_origin(from, &target) {
            return Ok(target);
        }
        let allowed = match (from.scheme(), target.scheme()) {
            ("https", "https") | ("http", "http" | "https") => {
                self.client.origins.check(target.as_str())
            }
            _ => Err(NotAllowed {
                url: redact_url(target.as_str()),
                reason: "a redirect must use HTTP or HTTPS and must not downgrade to HTTP; use the file's direct URL"
                    .to_owned(),
            }),
        };
        allowed.map_err(|refused| Error::RedirectRefused {
            url: redact_url(from.as_str()),
            refused,
        })
    }

    /// Streams the file over HTTP, and resumes with a range request if the connection breaks.
    async fn fetch(&self, transfer: &mut Transfer) -> Result<(), Error> {
        let mut response = transfer
            .with_min_rate(self.request(Method::GET, None))
            .await??;
        transfer.check_size(response.content_length())?;
        let mut last_failure_offset = 0;
        loop {
            let error = match transfer.with_min_rate(response.chunk()).await? {
                Ok(Some(chunk)) => {
                    // `push` returns `false` if the receiver has stopped.
                    if transfer.push(chunk).await? {
                        continue;
                    } else {
                        return Ok(());
                    }
                }
                Ok(None) => return Ok(()),
                Err(error) => error,
            };
            // Resume only if the last attempt made progress. Otherwise treat the failure as
            // permanent.
            let from = transfer.size();
            let made_progress = from > last_failure_offset;
            last_failure_offset = from;
            let resumed_response = if made_progress {
                transfer.with_min_rate(self.resume(from)).await?
            } else {
                None
            };
            response = resumed_response.ok_or_else(|| self.read_error(&error))?;
        }
    }

    /// Requests the content from byte offset `from`, and retries while the origin is unreachable.
    /// Returns `None` if the origin rejects or ignores the range request.
    async fn resume(&self, from: u64) -> Option<Response> {
        loop {
            let response = match self
                .request(Method::GET, Some(format!("bytes={from}-")))
                .await
            {
                Ok(response) => response,
                Err(Error::Origin { .. }) => {
                    sleep(RESUME_RETRY_DELAY).await;
                    continue;
                }
                Err(_) => return None,
            };
            let range = response.headers().get(CONTENT_RANGE);
            let range = range.and_then(|range| range.to_str().ok());
            let is_requested_range =
                range.is_some_and(|range| range.starts_with(&format!("bytes {from}-")));
            return is_requested_range.then_some(response);
        }
    }

    /// Streams the local file of a `file://` URL.
    async fn read_local_file(&self, transfer: &mut Transfer) -> Result<(), Error> {
        let source = self.url.to_file_path().map_err(|()| NotAllowed {
            url: self.display_url.clone(),
            reason: "it is not a local file path".to_owned(),
        })?;
        let metadata = tokio::fs::metadata(&source).await;
        let metadata = metadata.map_err(staging_error("open", &source))?;
        // A device or a pipe could produce data forever.
        if !metadata.is_file() {
            return Err(Error::UrlNotAllowed(NotAllowed {
                url: self.display_url.clone(),
                reason: "it is not a regular file".to_owned(),
            }));
        }
        transfer.check_size(Some(metadata.len()))?;
        let mut file = open_local(source.clone())
            .await
            .map_err(staging_error("open", &source))?;
        loop {
            let mut chunk = vec![0; 256 * 1024];
            let read = file
                .read(&mut chunk)
                .await
                .map_err(staging_error("read", &source))?;
            chunk.truncate(read);
            if read == 0 || !transfer.push(Bytes::from(chunk)).await? {
                return Ok(());
            }
        }
    }
}

async fn open_local(path: std::path::PathBuf) -> std::io::Result<tokio::fs::File> {
    aegis_updates_host_os::run_blocking(move || guarded::open(&path).map(Into::into)).await
}
