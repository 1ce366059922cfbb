//! Origins: the URLs from which the cluster lets artifacts come, of web servers or of files on this host.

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

/// A release page, its store and a load balancer's hop or two; more is a loop.
const REDIRECTS_MAX: usize = 5;
/// While an origin is away in the middle of a file; how long in all is up to the pace that is asked of it.
const ASKED_AGAIN: Duration = Duration::from_secs(1);

/// Fetches from allowed origins, and follows a redirect to another one only where the list covers that too.
pub struct Client {
    http: reqwest::Client,
    origins: Origins,
    proxies: Proxies,
    headers: Vec<Header>,
    /// From a request to the head of its answer.
    patience: Duration,
}

/// One artifact at its origin.
pub struct Origin<'a> {
    client: &'a Client,
    url: Url,
    /// As logs and errors show it.
    shown: String,
}

impl Client {
    pub fn new(origins: Origins, reach: &Reach, connect_timeout: Duration) -> Result<Self, Error> {
        let proxies = reach.proxies(|name| std::env::var(name).ok());
        let build = |trust| {
            let builder = outgoing::builder(trust)
                .redirect(Policy::none())
                .connect_timeout(connect_timeout);
            Ok::<_, Error>(proxies.apply(builder)?.build())
        };
        // A host without any authority can still fetch over http and from files.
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

    /// The artifact's size, where its origin tells it. One that knows no HEAD is asked for the file, and hung up on
    /// after the head of its answer.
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

    /// Refused when the URL is not of an allowed origin.
    pub fn at(&self, url: &str) -> Result<Origin<'_>, Error> {
        Ok(Origin {
            client: self,
            url: self.origins.check(url)?,
            shown: without_secrets(url),
        })
    }

    /// One request, without what it may lead to, for what comes after `from` bytes.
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
    /// The node whose member took it from a person.
    pub fn taker(&self) -> Option<NodeName> {
        taker(&self.url)
    }

    /// The answer that has the file, wherever redirects led.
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

    /// Where a redirect leads. What is none is refused.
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

    async fn fetch(&self, to: &mut Transfer) -> Result<(), Error> {
        let mut response = to.paced(self.ask(Method::GET, 0)).await??;
        to.expect(response.content_length())?;
        let mut broke_off = 0;
        loop {
            let error = match to.paced(response.chunk()).await? {
                Ok(Some(chunk)) => match to.push(chunk).await? {
                    true => continue,
                    false => return Ok(()),
                },
                Ok(None) => return Ok(()),
                Err(error) => error,
            };
            // One that breaks off again without a byte more does so for good.
            let from = to.size();
            let goes_on = from > broke_off;
            broke_off = from;
            let rest = match goes_on {
                true => to.paced(self.rest(from)).await?,
                false => None,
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

    /// What comes after `from` bytes, as soon as the origin is there again; `None`: it only gives whole files.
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
        // A device or a pipe could give bytes for ever.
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
