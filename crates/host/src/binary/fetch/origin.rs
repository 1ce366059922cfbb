//! Downloads from origins: the web servers and local files that the cluster's allow list permits as
//! release sources.
//!
//! Redirects are followed here instead of in `reqwest`, so that each hop is checked against the
//! allow list and gets only the headers that are configured for its URL.

use std::time::Duration;

use aegis_updates_core::base::address::without_secrets;
use aegis_updates_core::base::ids::NodeName;
use aegis_updates_core::plans::origins::{NotAllowed, Origins, same_origin, taker};
use aegis_updates_http_client as outgoing;
use aegis_updates_http_client::Trust;
use futures_util::future::BoxFuture;
use hyper::body::Bytes;
use reqwest::header::{CONTENT_LENGTH, CONTENT_RANGE, LOCATION, RANGE};
use reqwest::redirect::Policy;
use reqwest::{Method, Response};
use tokio::io::AsyncReadExt;
use tokio::time::{sleep, timeout};
use url::Url;

use super::reach::{Header, Proxies, Reach, headers_for};
use super::source::{ArtifactSource, FROM_ORIGIN, Received, Transfer};
use super::trouble::{Trouble, called};
use crate::binary::Error;
use crate::files::at;

/// Enough for a release page, its object store and a load balancer or two. More indicates a loop.
const REDIRECTS_MAX: usize = 5;
/// Delay between attempts to resume an interrupted download. The transfer's minimum rate limits how
/// long the attempts continue.
const ASKED_AGAIN: Duration = Duration::from_secs(1);

/// Downloads releases from an allow list of origins, over HTTP, over HTTPS or from `file://` URLs.
///
/// A redirect to a different origin is followed only if the list also allows the target, and never
/// from HTTPS to HTTP. Pass the client to `download_binary`.
pub struct Client {
    http: reqwest::Client,
    origins: Origins,
    proxies: Proxies,
    headers: Vec<Header>,
    /// How long to wait for the response headers.
    patience: Duration,
}

/// The allowed URL of one artifact, usable as an `ArtifactSource`.
pub struct Origin<'a> {
    client: &'a Client,
    url: Url,
    /// The URL without secrets, for logs and errors.
    shown: String,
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
    pub fn new(origins: Origins, reach: &Reach, connect_timeout: Duration) -> Result<Self, Error> {
        let proxies = reach.proxies(|name| std::env::var(name).ok());
        let build = |trust| {
            let builder = outgoing::builder(trust)
                .redirect(Policy::none())
                .connect_timeout(connect_timeout);
            Ok::<_, Error>(proxies.apply(builder)?.build())
        };
        // A host with no CA certificates can still download over plain HTTP and from files.
        let http = match build(reach.trust()?)? {
            Ok(http) => Ok(http),
            Err(_) => build(Trust::Nobody)?,
        };
        let http = http.map_err(|error| Error::Origin {
            url: "release downloads".to_owned(),
            doing: "create the HTTP client for",
            trouble: Trouble::Other {
                why: outgoing::cause(&error),
            },
        })?;
        Ok(Self {
            http,
            origins,
            headers: reach.headers()?,
            proxies,
            patience: connect_timeout.mul_f32(1.5),
        })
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
        if origin.taker().is_some() {
            return Ok(None);
        }
        if origin.url.scheme() == "file" {
            let path = origin.url.to_file_path().unwrap_or_default();
            let metadata = tokio::fs::metadata(&path).await;
            let metadata = metadata.map_err(at("stat", &path));
            return metadata
                .map(|file| Some(file.len()))
                .map_err(Error::Staging);
        }
        let size = |answer: &Response| {
            let length = answer.headers().get(CONTENT_LENGTH);
            length.and_then(|value| value.to_str().ok()?.parse().ok())
        };
        let answered = match origin.ask(Method::HEAD, 0).await {
            Err(Error::OriginRefused { .. }) => None,
            answered => size(&answered?),
        };
        match answered {
            None => Ok(size(&origin.ask(Method::GET, 0).await?)),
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
            shown: without_secrets(url),
        })
    }

    /// Sends one request for the content from byte offset `from`, without following redirects.
    async fn send(&self, method: Method, url: &Url, from: u64) -> Result<Response, Trouble> {
        let request = self.http.request(method, url.clone());
        let mut request = request.headers(headers_for(&self.headers, url));
        if from > 0 {
            request = request.header(RANGE, format!("bytes={from}-"));
        }
        let request = request.send();
        let proxy = self.proxies.towards(url);
        match timeout(self.patience, request).await {
            Ok(answer) => answer.map_err(|error| Trouble::of(&error, url, proxy)),
            Err(_) => Err(Trouble::Silent {
                at: called(url, proxy.as_deref()),
                within: self.patience,
            }),
        }
    }
}

impl ArtifactSource for Origin<'_> {
    fn received(&self) -> &'static Received {
        &FROM_ORIGIN
    }

    fn name(&self) -> &str {
        &self.shown
    }

    fn send<'a>(&'a self, to: &'a mut Transfer) -> BoxFuture<'a, Result<(), Error>> {
        match self.url.scheme() {
            "file" => Box::pin(self.read(to)),
            _ => Box::pin(self.fetch(to)),
        }
    }
}

impl Origin<'_> {
    /// For an `upload://` URL, returns the node that received the upload.
    pub fn taker(&self) -> Option<NodeName> {
        taker(&self.url)
    }

    /// Sends a request and follows redirects until it gets a successful response.
    async fn ask(&self, method: Method, from: u64) -> Result<Response, Error> {
        let mut url = self.url.clone();
        for _ in 0..=REDIRECTS_MAX {
            let answer = self.client.send(method.clone(), &url, from).await;
            let answer = answer.map_err(|trouble| Error::Origin {
                url: without_secrets(url.as_str()),
                doing: "fetch",
                trouble,
            })?;
            if answer.status().is_success() {
                return Ok(answer);
            }
            url = self.next(&url, &answer)?;
        }
        Err(Error::TooManyRedirects {
            url: self.shown.clone(),
            max: REDIRECTS_MAX,
        })
    }

    /// Returns the target of a redirect. Fails if the response is not a redirect or the target is
    /// not allowed.
    fn next(&self, from: &Url, answer: &Response) -> Result<Url, Error> {
        let status = answer.status();
        let location = answer.headers().get(LOCATION);
        let location = location.filter(|_| status.is_redirection());
        let Some(target) = location.and_then(|to| from.join(to.to_str().ok()?).ok()) else {
            return Err(Error::OriginRefused {
                url: without_secrets(from.as_str()),
                status: status.as_u16(),
                proxy: self.client.proxies.towards(from),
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
                url: without_secrets(target.as_str()),
                why: "a redirect must use HTTP or HTTPS and must not downgrade to HTTP; use the file's direct URL"
                    .to_owned(),
            }),
        };
        allowed.map_err(|refused| Error::RedirectRefused {
            url: without_secrets(from.as_str()),
            refused,
        })
    }

    /// Streams the file over HTTP, and resumes with a range request if the connection breaks.
    async fn fetch(&self, to: &mut Transfer) -> Result<(), Error> {
        let mut response = to.paced(self.ask(Method::GET, 0)).await??;
        to.expect(response.content_length())?;
        let mut broke_off = 0;
        loop {
            let error = match to.paced(response.chunk()).await? {
                Ok(Some(chunk)) => {
                    if to.push(chunk).await? {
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
            let from = to.size();
            let goes_on = from > broke_off;
            broke_off = from;
            let rest = if goes_on {
                to.paced(self.rest(from)).await?
            } else {
                None
            };
            response = rest.ok_or_else(|| Error::Origin {
                url: self.shown.clone(),
                doing: "read the response from",
                trouble: Trouble::Other {
                    why: outgoing::cause(&error),
                },
            })?;
        }
    }

    /// Requests the content from byte offset `from`, and retries while the origin is unreachable.
    /// Returns `None` if the origin rejects or ignores the range request.
    async fn rest(&self, from: u64) -> Option<Response> {
        loop {
            let answer = match self.ask(Method::GET, from).await {
                Ok(answer) => answer,
                Err(Error::Origin { .. }) => {
                    sleep(ASKED_AGAIN).await;
                    continue;
                }
                Err(_) => return None,
            };
            let range = answer.headers().get(CONTENT_RANGE);
            let range = range.and_then(|range| range.to_str().ok());
            let is_rest = range.is_some_and(|range| range.starts_with(&format!("bytes {from}-")));
            return is_rest.then_some(answer);
        }
    }

    /// Streams the local file of a `file://` URL.
    async fn read(&self, to: &mut Transfer) -> Result<(), Error> {
        let source = self.url.to_file_path().map_err(|()| NotAllowed {
            url: self.shown.clone(),
            why: "it is not a local file path".to_owned(),
        })?;
        let mut file = tokio::fs::File::open(&source)
            .await
            .map_err(at("open", &source))
            .map_err(Error::Staging)?;
        let metadata = file.metadata().await.map_err(at("stat", &source));
        let metadata = metadata.map_err(Error::Staging)?;
        // A device or a pipe could produce data forever.
        if !metadata.is_file() {
            return Err(Error::UrlNotAllowed(NotAllowed {
                url: self.shown.clone(),
                why: "it is not a regular file".to_owned(),
            }));
        }
        to.expect(Some(metadata.len()))?;
        loop {
            let mut chunk = vec![0; 256 * 1024];
            let read = file
                .read(&mut chunk)
                .await
                .map_err(at("read", &source))
                .map_err(Error::Staging)?;
            chunk.truncate(read);
            if read == 0 || !to.push(Bytes::from(chunk)).await? {
                return Ok(());
            }
        }
    }
}
