//! Authenticates a test client to the Aegis database behind a load balancer. A token is valid only
//! on the node that issued it, and only until that node restarts, so requests are retried and the
//! client logs in again as needed.

use std::collections::BTreeMap;
use std::sync::Mutex;

use aegis_updates_http_client as http_client;
use aegis_updates_http_client::TlsTrust;
use reqwest::{RequestBuilder, Response, StatusCode};
use serde_json::Value;

pub struct Sessions {
    /// Database addresses by node name.
    nodes: BTreeMap<String, String>,
    credentials: Value,
    /// The node whose token is in use, and that token.
    current: Mutex<(String, String)>,
}

impl Sessions {
    pub fn new(nodes: BTreeMap<String, String>, credentials: Value) -> Self {
        Self {
            nodes,
            credentials,
            current: Mutex::default(),
        }
    }

    /// Repeats the request until it reaches the token's node. Only a 401 is retried.
    pub async fn send(&self, request: RequestBuilder) -> reqwest::Result<Response> {
        for attempt in 1..=30 {
            let (issuer, token) = self.current.lock().unwrap().clone();
            let response = request
                .try_clone()
                .unwrap()
                .bearer_auth(token)
                .send()
                .await?;
            if response.status() != StatusCode::UNAUTHORIZED {
                return Ok(response);
            }
            // The balancer names the node that responded in this header.
            let node = response.headers()["x-backend"].to_str().unwrap();
            // Log in at this node if the issuer rejected its own token, or after three responses in
            // a row from other nodes, which mean that the issuer is out of rotation.
            if node == issuer || attempt % 3 == 0 {
                let token = self.log_in(node).await?;
                *self.current.lock().unwrap() = (node.to_owned(), token);
            }
        }
        panic!("no node accepts a token");
    }

    async fn log_in(&self, node: &str) -> reqwest::Result<String> {
        let client = http_client::builder(TlsTrust::NoCertificates).build()?;
        let login = client.post(format!("http://{}/api/v1/auth/login", self.nodes[node]));
        let response = login
            .json(&self.credentials)
            .send()
            .await?
            .error_for_status()?;
        Ok(response.json::<Value>().await?["token"]
            .as_str()
            .unwrap()
            .to_owned())
    }
}
