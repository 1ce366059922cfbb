//! Sends an endpoint's request, or runs its command, for this host's database or another member.

use std::time::Duration;

use aegis_updates_core::base::address::redact_url;
use reqwest::Client;
use reqwest::header::CONTENT_TYPE;
use tokio::time::Instant;

use super::output::Output;
use super::{Endpoint, Http};
use crate::adapter::aegis::Credentials;
use crate::adapter::{Error, request};

impl Http {
    /// Calls `endpoint` on this host's database, and fails unless the response means success.
    pub(super) async fn call(&self, endpoint: &Endpoint) -> Result<Output, Error> {
        self.call_at(endpoint, None, self.connection.timeout).await
    }

    /// Like `call`, but for the member at the `host:port` in `remote`, if that is set.
    pub(super) async fn call_at(
        &self,
        endpoint: &Endpoint,
        remote: Option<&str>,
        timeout: Duration,
    ) -> Result<Output, Error> {
        let output = self.fetch(endpoint, remote, timeout).await?;
        endpoint.check(&output).map(|()| output)
    }

    /// Like `call_at`, but tests neither the HTTP status nor the condition.
    pub(super) async fn fetch(
        &self,
        endpoint: &Endpoint,
        remote: Option<&str>,
        timeout: Duration,
    ) -> Result<Output, Error> {
        if let Some(program) = endpoint.command.first() {
            let address = remote.unwrap_or(&self.connection.address);
            let origin = format!("`{program}` for {address}");
            if remote.is_some() && !endpoint.can_reach_peers() {
                let why = "it needs `{address}` or `{host}` to reach another member".to_owned();
                return Err(Error::CommandNotRun { origin, why });
            }
            let command = endpoint.with_address("", address).command;
            let runner = &self.connection.commands;
            return runner.run(origin, program, &command[1..], timeout).await;
        }
        let Some(address) = remote else {
            return self.send(&self.client, endpoint, timeout).await;
        };
        let (endpoint, started) = (endpoint.at(address), Instant::now());
        let result = self.send(&self.client, &endpoint, timeout).await;
        if let Some(client) = &self.peer_client
            && matches!(&result, Err(Error::NoResponse { source, .. }) if source.is_connect())
        {
            let remaining = timeout.saturating_sub(started.elapsed());
            return self.send(client, &endpoint, remaining).await;
        }
        result
    }

    async fn send(
        &self,
        client: &Client,
        endpoint: &Endpoint,
        timeout: Duration,
    ) -> Result<Output, Error> {
        let mut request = client.request(endpoint.method()?, &endpoint.url);
        // An error page may repeat parts of the request.
        let mut secrets: Vec<String> = Vec::new();
        secrets.extend(
            endpoint
                .url
                .split_once('?')
                .map(|(_, query)| query.to_owned()),
        );
        if let Some(Credentials { username, password }) = &self.connection.credentials {
            request = request.basic_auth(username, Some(password));
            secrets.push(password.clone());
        }
        if let Some(body) = &endpoint.body {
            request = request
                .header(CONTENT_TYPE, "application/json")
                .body(body.clone());
            secrets.push(body.clone());
        }
        let response = request::send(request.timeout(timeout), &redact_url(&endpoint.url)).await?;
        let status = Some(response.status.as_u16());
        Ok(Output::new(response.url, status, &response.body, secrets))
    }
}
