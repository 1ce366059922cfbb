//! Controls headless Chrome through WebDriver, for tests of the web page.

use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::http::request_with_timeout;
use super::ports::{Port, lease};
use super::wait::{wait_for, wait_until};

/// Generous, because Chrome starts slowly on a busy machine.
const BROWSER_TIMEOUT: Duration = Duration::from_secs(90);
/// The name, width, height and device scale factor of each screenshot size.
const SCREENS: [(&str, u32, u32, u32); 2] = [("phone", 390, 844, 2), ("wide", 1280, 800, 1)];

/// A chromedriver process with one browser session.
pub struct Browser {
    driver: Child,
    port: Port,
    session: String,
    /// Holds the browser's profile and other temporary files.
    _files: TempDir,
}

impl Browser {
    /// Starts a browser that resolves `*.example` to 127.0.0.1.
    pub async fn start() -> Self {
        let (port, files) = (lease(), TempDir::new().unwrap());
        let mut command = Command::new("chromedriver");
        command.arg(format!("--port={}", port.number));
        command.env("TMPDIR", files.path()).process_group(0);
        command.stdout(Stdio::null()).stderr(Stdio::null());
        let mut browser = Self {
            driver: command
                .spawn()
                .expect("this test needs chromedriver and chromium"),
            port,
            session: String::new(),
            _files: files,
        };
        let mut flags = vec![
            "--headless=new",
            "--disable-gpu",
            "--hide-scrollbars",
            "--disable-background-networking",
            "--no-proxy-server",
            "--host-resolver-rules=MAP *.example 127.0.0.1",
        ];
        if rustix::process::geteuid().is_root() {
            flags.push("--no-sandbox");
        }
        let capabilities = json!({ "capabilities": { "alwaysMatch": {
            // A test cluster signs its certificates with its own CA.
            "acceptInsecureCerts": true,
            "goog:chromeOptions": { "args": flags },
        } } });
        let open_session = async || browser.post("/session", &capabilities).await.ok();
        let response = wait_for(BROWSER_TIMEOUT, "a browser opens", open_session).await;
        let session = response["sessionId"].as_str();
        browser.session = session.unwrap_or_else(|| panic!("{response}")).to_owned();
        browser
    }

    async fn post(&self, path: &str, body: &Value) -> Result<Value, String> {
        let response = request_with_timeout(
            BROWSER_TIMEOUT,
            "POST",
            &self.port.address(),
            path,
            Some(body),
        )
        .await;
        Ok(response?.json()["value"].take())
    }

    /// Sends a WebDriver command to the session and returns its value.
    async fn command(&self, endpoint: &str, body: Value) -> Value {
        let path = format!("/session/{}{endpoint}", self.session);
        self.post(&path, &body).await.unwrap()
    }

    /// Performs `action` on the element at `xpath`, retrying until the element exists and accepts
    /// it.
    async fn with_element(&self, xpath: &str, action: &str, body: Value) {
        let locator = json!({ "using": "xpath", "value": xpath });
        wait_for(BROWSER_TIMEOUT, xpath, async || {
            let element = self.command("/element", locator.clone()).await;
            let id = element.as_object()?.values().next()?.as_str()?.to_owned();
            let response = self
                .command(&format!("/element/{id}/{action}"), body.clone())
                .await;
            // WebDriver returns `null` on success.
            response.is_null().then_some(())
        })
        .await;
    }

    /// Opens the page at `HOST:PORT`, or at `https://HOST:PORT`.
    pub async fn open(&self, address: &str) {
        let scheme = if address.contains("://") {
            ""
        } else {
            "http://"
        };
        self.command("/url", json!({ "url": format!("{scheme}{address}/") }))
            .await;
    }

    pub async fn sign_in(&self, address: &str, token: &str) {
        self.open(address).await;
        self.type_into("token", token).await;
        self.click("Sign in").await;
    }

    pub async fn click(&self, button: &str) {
        let xpath = format!("//button[starts-with(normalize-space(), '{button}')]");
        self.with_element(&xpath, "click", json!({})).await;
    }

    /// Types into the field with this ID. For a file field, `text` is the path to select.
    pub async fn type_into(&self, field: &str, text: &str) {
        let xpath = format!("//*[@id='{field}']");
        self.with_element(&xpath, "value", json!({ "text": text }))
            .await;
    }

    /// Clicks a button, enters a reason in the dialog and confirms it.
    pub async fn confirm_action(&self, button: &str, reason: &str) {
        self.click(button).await;
        self.confirm(reason).await;
    }

    /// Enters a reason in the open dialog and confirms it.
    pub async fn confirm(&self, reason: &str) {
        self.type_into("reason", reason).await;
        let confirm = "//dialog//button[@value='yes']";
        self.with_element(confirm, "click", json!({})).await;
    }

    /// Evaluates a JavaScript expression in the page.
    pub async fn evaluate(&self, expression: &str) -> Value {
        let script = json!({ "script": format!("return {expression}"), "args": [] });
        self.command("/execute/sync", script).await
    }

    /// Waits until the page shows the given text.
    pub async fn wait_for_text(&self, expected: &str) {
        wait_until(BROWSER_TIMEOUT, expected, async || {
            let text = self.evaluate("document.body.innerText").await;
            text.as_str().is_some_and(|text| text.contains(expected))
        })
        .await;
    }

    /// Writes full-page screenshots to `target/page/STATE-phone.png` and `STATE-wide.png`. Panics
    /// if the page overflows the screen horizontally.
    pub async fn screenshot(&self, state: &str) {
        let directory = super::profile_directory().with_file_name("page");
        std::fs::create_dir_all(&directory).unwrap();
        let devtools = async |command: &str, params: Value| {
            let body = json!({ "cmd": command, "params": params });
            self.command("/goog/cdp/execute", body).await
        };
        for (screen, width, height, scale) in SCREENS {
            let size = json!({ "width": width, "height": height, "deviceScaleFactor": scale, "mobile": scale > 1 });
            devtools("Emulation.setDeviceMetricsOverride", size).await;
            let capture_options = json!({ "captureBeyondViewport": true });
            let image = devtools("Page.captureScreenshot", capture_options).await;
            let image = BASE64_STANDARD.decode(image["data"].as_str().unwrap());
            let path = directory.join(format!("{state}-{screen}.png"));
            std::fs::write(&path, image.unwrap()).unwrap();
            println!("measure page: {}", path.display());
            let page_width = self.evaluate("document.documentElement.scrollWidth").await;
            assert!(
                page_width.as_u64().unwrap() <= width.into(),
                "the page for {state} overflows the screen: it is {page_width} px wide"
            );
        }
    }
}

impl Drop for Browser {
    /// Kills the whole process group, because the browser would outlive chromedriver.
    fn drop(&mut self) {
        let _ = kill_process_group(Pid::from_child(&self.driver), Signal::KILL);
        let _ = self.driver.wait();
    }
}
