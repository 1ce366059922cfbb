//! Controls headless Chrome through WebDriver, for tests of the web page.

use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::http::request_within;
use super::ports::{Port, lease};
use super::wait::{wait_for, wait_until};

/// Generous, because Chrome starts slowly on a busy machine.
const PATIENCE: Duration = Duration::from_secs(90);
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
    /// Starts a browser, or returns `None` if chromedriver is not installed. The browser resolves
    /// `*.example` to 127.0.0.1.
    pub async fn start() -> Option<Self> {
        let (port, files) = (lease(), TempDir::new().unwrap());
        let mut command = Command::new("chromedriver");
        command.arg(format!("--port={}", port.number));
        command.env("TMPDIR", files.path()).process_group(0);
        command.stdout(Stdio::null()).stderr(Stdio::null());
        let mut browser = Self {
            driver: command.spawn().ok()?,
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
        let wanted = json!({ "capabilities": { "alwaysMatch": {
            "goog:chromeOptions": { "args": flags },
        } } });
        let asked = async || browser.post("/session", &wanted).await.ok();
        let opened = wait_for(PATIENCE, "a browser opens", asked).await;
        let session = opened["sessionId"].as_str();
        browser.session = session.unwrap_or_else(|| panic!("{opened}")).to_owned();
        Some(browser)
    }

    async fn post(&self, path: &str, body: &Value) -> Result<Value, String> {
        let answer = request_within(PATIENCE, "POST", &self.port.address(), path, Some(body)).await;
        Ok(answer?.json()["value"].take())
    }

    async fn say(&self, what: &str, body: Value) -> Value {
        let path = format!("/session/{}{what}", self.session);
        self.post(&path, &body).await.unwrap()
    }

    /// Performs `action` on the element at `xpath`, retrying until the element exists and accepts
    /// it.
    async fn with(&self, xpath: &str, act: &str, body: Value) {
        let place = json!({ "using": "xpath", "value": xpath });
        wait_for(PATIENCE, xpath, async || {
            let found = self.say("/element", place.clone()).await;
            let id = found.as_object()?.values().next()?.as_str()?.to_owned();
            let done = self
                .say(&format!("/element/{id}/{act}"), body.clone())
                .await;
            done.is_null().then_some(())
        })
        .await;
    }

    pub async fn open(&self, address: &str) {
        self.say("/url", json!({ "url": format!("http://{address}/") }))
            .await;
    }

    pub async fn sign_in(&self, address: &str, token: &str) {
        self.open(address).await;
        self.write("token", token).await;
        self.click("Sign in").await;
    }

    pub async fn click(&self, button: &str) {
        let xpath = format!("//button[starts-with(normalize-space(), '{button}')]");
        self.with(&xpath, "click", json!({})).await;
    }

    async fn write(&self, field: &str, text: &str) {
        let xpath = format!("//*[@id='{field}']");
        self.with(&xpath, "value", json!({ "text": text })).await;
    }

    /// Clicks a button, enters a reason in the dialog and confirms it.
    pub async fn act(&self, button: &str, reason: &str) {
        self.click(button).await;
        self.write("reason", reason).await;
        let confirm = "//dialog//button[@value='yes']";
        self.with(confirm, "click", json!({})).await;
    }

    /// Evaluates a JavaScript expression in the page.
    pub async fn value(&self, expression: &str) -> Value {
        let script = json!({ "script": format!("return {expression}"), "args": [] });
        self.say("/execute/sync", script).await
    }

    /// Waits until the page shows the given text.
    pub async fn reads(&self, words: &str) {
        wait_until(PATIENCE, words, async || {
            let text = self.value("document.body.innerText").await;
            text.as_str().is_some_and(|text| text.contains(words))
        })
        .await;
    }

    /// Writes full-page screenshots to `target/page/STATE-phone.png` and `STATE-wide.png`. Panics
    /// if the page overflows the screen horizontally.
    pub async fn photograph(&self, state: &str) {
        let directory = super::profile_directory().with_file_name("page");
        std::fs::create_dir_all(&directory).unwrap();
        let tools = async |command: &str, params: Value| {
            let body = json!({ "cmd": command, "params": params });
            self.say("/goog/cdp/execute", body).await
        };
        for (screen, width, height, scale) in SCREENS {
            let size = json!({ "width": width, "height": height, "deviceScaleFactor": scale, "mobile": scale > 1 });
            tools("Emulation.setDeviceMetricsOverride", size).await;
            let whole = json!({ "captureBeyondViewport": true });
            let image = tools("Page.captureScreenshot", whole).await;
            let image = BASE64_STANDARD.decode(image["data"].as_str().unwrap());
            let path = directory.join(format!("{state}-{screen}.png"));
            std::fs::write(&path, image.unwrap()).unwrap();
            println!("measure page: {}", path.display());
            let needed = self.value("document.documentElement.scrollWidth").await;
            assert!(
                needed.as_u64().unwrap() <= width.into(),
                "the page for {state} overflows the screen: it is {needed} px wide"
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
