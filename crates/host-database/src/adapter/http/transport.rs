//! Sends an endpoint's request, or runs its command, for this host's database or another member.

use std::time::Duration;

use aegis_updates_model::base::address::redact_url;
use reqwest::Client;
use reqwest::header::CONTENT_TYPE;
use tokio::time::Instant;

use super::access::Call;
use super::output::Output;
use super::peer_login::{would_expose_login, would_expose_password};
use super::{CommandRunner, Endpoint, Environment, Http};
use crate::adapter::aegis::Credentials;
use crate::adapter::ca_file::Server;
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
        let deadline = Instant::now() + timeout;
        let call = Call {
            endpoint,
            server: remote.map_or(Server::Local, |_| Server::Peer),
            is_health: remote.is_none()
                && self
                    .health_endpoints()
                    .any(|it| it.is_same_request(endpoint)),
        };
        if let Some(program) = endpoint.command.first() {
            let address = remote.unwrap_or(&self.connection.address);
            let origin = format!("`{program}` for {address}");
            if remote.is_some() && !endpoint.can_reach_peers() {
                let why = "it needs `{address}` or `{host}` to reach another member".to_owned();
                return Err(Error::CommandNotRun { origin, why });
            }
            let command = endpoint.with_address("", address).command;
            let (origin, command) = (&origin, command.as_slice());
            let run = |environment: Environment| async move {
                if remote.is_some() && would_expose_password(command, &environment, address) {
                    let origin = origin.clone();
                    return Err(Error::PasswordWithheld { origin });
                }
                let owner = self.connection.commands.owner.clone();
                let runner = CommandRunner { owner, environment };
                runner
                    .run(origin.clone(), program, &command[1..], time_until(deadline))
                    .await
            };
            return Box::pin(self.access.environment.run(call, run)).await;
        }
        let endpoint = &remote.map_or_else(|| endpoint.clone(), |address| endpoint.at(address));
        let call = Call { endpoint, ..call };
        if would_expose_login(call) {
            return Box::pin(self.request_anonymously(endpoint, deadline)).await;
        }
        let tls_name = self.connection.tls_name.as_deref();
        let result = self.request(call, tls_name, deadline).await;
        // A peer's certificate may name that peer's own host instead.
        if remote.is_some()
            && tls_name.is_some()
            && matches!(&result, Err(Error::NoResponse { source, .. }) if source.is_connect())
        {
            return self.request(call, None, deadline).await;
        }
        result
    }

    /// Sends the request with a client certificate and a login that the database accepts.
    async fn request(
        &self,
        call: Call<'_>,
        tls_name: Option<&str>,
        deadline: Instant,
    ) -> Result<Output, Error> {
        let access = &self.access;
        let connect = |identity: Option<Vec<u8>>| async move {
            let client = access.client(call.server, tls_name, identity.as_deref())?;
            let send = |login| Self::send(&client, call.endpoint, login, time_until(deadline));
            access.credentials.run(call, send).await
        };
        let result = Box::pin(access.identity.run(call, connect)).await;
        result.inspect_err(|error| access.reload_system_trust(error))
    }

    pub(super) async fn send(
        client: &Client,
        endpoint: &Endpoint,
        login: Option<Credentials>,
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
        if let Some(Credentials { username, password }) = &login {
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

pub(super) fn time_until(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}
