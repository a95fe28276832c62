//! A headless Chromium, driven by chromedriver (W3C WebDriver). It opens pages, sends input, runs scripts and takes screenshots.

use std::{
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::{process::Command, time::sleep};

use crate::servers::{
    http::{Client, HttpError, Target},
    launch::{LaunchError, MAX_START_ATTEMPTS, wait_for_printed_port},
    process::{Process, ProcessError},
    tls,
};

/// The text that precedes the port in chromedriver's output.
const PORT_PREFIX: &str = "started successfully on port ";
const TIMEOUT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Flags that make Chromium run headless, without background requests and without syncing any state.
const FLAGS: &[&str] = &[
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
];

/// A failure of the browser.
#[derive(Debug, thiserror::Error)]
pub enum BrowserError {
    /// The browser cannot be started.
    #[error(transparent)]
    Launch(#[from] LaunchError),
    /// chromedriver did not respond.
    #[error(transparent)]
    Http(#[from] HttpError),
    /// chromedriver rejected a command.
    #[error("{command}: {message}")]
    Rejected {
        /// The command.
        command: String,
        /// The error message.
        message: String,
    },
    /// A script did not return a truthy value before the timeout.
    #[error("timed out waiting for {script}; last value: {last}")]
    Timeout {
        /// The script.
        script: String,
        /// The last value that the script returned.
        last: Value,
    },
    /// A screenshot cannot be saved.
    #[error("cannot save the screenshot: {0}")]
    Screenshot(String),
}

/// A browser with one window.
#[derive(Debug)]
pub struct Browser {
    client: Client,
    session: String,
    process: Process,
    _profile: TempDir,
}

/// Whether chromedriver is installed.
pub async fn is_installed() -> bool {
    let mut command = Command::new("chromedriver");
    command.arg("--version").stdout(std::process::Stdio::null()).stderr(std::process::Stdio::null());
    command.status().await.is_ok_and(|status| status.success())
}

/// Starts chromedriver, and retries if it exits. chromedriver picks a free IPv6 port, and exits if the same port is in use for IPv4.
async fn start_driver(log: &Path) -> Result<(Process, u16), LaunchError> {
    let mut attempts = 1;
    loop {
        let mut command = Command::new("chromedriver");
        command.arg("--port=0");
        let mut process = Process::start(command, log)?;
        match wait_for_printed_port(&mut process, &[PORT_PREFIX]).await {
            Err(LaunchError::Process(ProcessError::Ended { .. })) if attempts < MAX_START_ATTEMPTS => {
                attempts += 1;
            }
            result => return Ok((process, result?)),
        }
    }
}

impl Browser {
    /// Starts a browser that accepts the tests' certificates.
    pub async fn start() -> Result<Self, BrowserError> {
        let profile = tempfile::tempdir().map_err(LaunchError::from)?;
        let (process, port) = start_driver(&profile.path().join("driver.log")).await?;
        let tls = tls::trusting_any_server().map_err(LaunchError::from)?;
        let client = Client::new(Target::new(&format!("http://127.0.0.1:{port}"), Arc::clone(&tls), None)?);
        let profile_flag = format!("--user-data-dir={}", profile.path().join("profile").display());
        // Chromium refuses to start as root with its sandbox on. The profile directory was just created, so its owner shows whether the
        // current user is root.
        let is_root =
            profile.path().metadata().is_ok_and(|meta| std::os::unix::fs::MetadataExt::uid(&meta) == 0);
        let arguments: Vec<&str> =
            FLAGS.iter().copied().chain([&*profile_flag]).chain(is_root.then_some("--no-sandbox")).collect();
        let capabilities = json!({"capabilities": {"alwaysMatch": {
            "browserName": "chrome", "acceptInsecureCerts": true,
            "goog:chromeOptions": {"args": arguments}, "goog:loggingPrefs": {"browser": "ALL"},
        }}});
        let new_session = webdriver_call(&client, "POST", "/session", &capabilities).await?;
        let session = new_session["sessionId"].as_str().unwrap_or_default().to_owned();
        Ok(Self { client, session, process, _profile: profile })
    }

    async fn command(&self, method: &str, path: &str, body: &Value) -> Result<Value, BrowserError> {
        webdriver_call(&self.client, method, &format!("/session/{}{path}", self.session), body).await
    }

    /// Opens a URL.
    pub async fn open(&self, url: &str) -> Result<(), BrowserError> {
        self.command("POST", "/url", &json!({"url": url})).await.map(drop)
    }

    /// Loads the page again, and runs `script` before the page's own scripts.
    pub async fn reload_with(&self, script: &str) -> Result<(), BrowserError> {
        let add = json!({"cmd": "Page.addScriptToEvaluateOnNewDocument", "params": {"source": script}});
        let identifier = self.command("POST", "/goog/cdp/execute", &add).await?;
        self.command("POST", "/refresh", &json!({})).await?;
        self.devtools("Page.removeScriptToEvaluateOnNewDocument", &identifier).await
    }

    /// Sets the size of the window, and selects the dark or the light theme.
    pub async fn set_viewport(&self, width: u32, height: u32, dark: bool) -> Result<(), BrowserError> {
        self.command("POST", "/window/rect", &json!({"width": width, "height": height})).await?;
        let size = json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false});
        self.devtools("Emulation.setDeviceMetricsOverride", &size).await?;
        let scheme = if dark { "dark" } else { "light" };
        let features = json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]});
        self.devtools("Emulation.setEmulatedMedia", &features).await
    }

    async fn devtools(&self, command: &str, parameters: &Value) -> Result<(), BrowserError> {
        self.command("POST", "/goog/cdp/execute", &json!({"cmd": command, "params": parameters}))
            .await
            .map(drop)
    }

    /// Runs a script in the page, and returns the value of its `return` statement.
    pub async fn run(&self, script: &str) -> Result<Value, BrowserError> {
        self.command("POST", "/execute/sync", &json!({"script": script, "args": []})).await
    }

    /// Waits until a script returns a truthy value, and returns that value.
    pub async fn until(&self, script: &str) -> Result<Value, BrowserError> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let value = self.run(script).await?;
            if !matches!(value, Value::Null | Value::Bool(false)) && value != 0 && value != "" {
                return Ok(value);
            }
            if Instant::now() > deadline {
                return Err(BrowserError::Timeout { script: script.to_owned(), last: value });
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Presses keys in order in the focused element. Each key is a character or a name such as `Tab`.
    pub async fn press(&self, keys: &[&str]) -> Result<(), BrowserError> {
        let strokes = keys.iter().flat_map(|key| {
            let key = key_code(key);
            [json!({"type": "keyDown", "value": key}), json!({"type": "keyUp", "value": key})]
        });
        let keyboard = json!({"type": "key", "id": "keyboard", "actions": strokes.collect::<Vec<_>>()});
        self.command("POST", "/actions", &json!({"actions": [keyboard]})).await.map(drop)
    }

    /// Moves the pointer to a position in the window, and clicks there if `click` is set.
    pub async fn point(&self, x: i64, y: i64, click: bool) -> Result<(), BrowserError> {
        let mut steps = vec![json!({"type": "pointerMove", "duration": 0, "x": x, "y": y})];
        if click {
            steps.extend([
                json!({"type": "pointerDown", "button": 0}),
                json!({"type": "pointerUp", "button": 0}),
            ]);
        }
        let pointer = json!({"type": "pointer", "id": "mouse", "actions": steps});
        self.command("POST", "/actions", &json!({"actions": [pointer]})).await.map(drop)
    }

    /// Returns the errors in the browser's console since the last call.
    pub async fn console_errors(&self) -> Result<Vec<String>, BrowserError> {
        let lines = self.command("POST", "/se/log", &json!({"type": "browser"})).await?;
        let lines = lines.as_array().cloned().unwrap_or_default();
        let severe = lines.iter().filter(|line| line["level"] == "SEVERE");
        Ok(severe.map(|line| line["message"].as_str().unwrap_or_default().to_owned()).collect())
    }

    /// Saves a screenshot of the window as a PNG file.
    pub async fn screenshot(&self, file: &Path) -> Result<(), BrowserError> {
        let screenshot = self.command("GET", "/screenshot", &Value::Null).await?;
        let bytes = STANDARD.decode(screenshot.as_str().unwrap_or_default());
        let bytes = bytes.map_err(|error| BrowserError::Screenshot(error.to_string()))?;
        std::fs::write(file, bytes)
            .map_err(|error| BrowserError::Screenshot(format!("{}: {error}", file.display())))
    }

    /// Closes the browser and stops chromedriver.
    pub async fn end(self) -> Result<(), BrowserError> {
        self.command("DELETE", "", &Value::Null).await?;
        self.process.terminate().await.map_err(LaunchError::from)?;
        Ok(())
    }
}

/// Returns the WebDriver code of a key.
fn key_code(key: &str) -> &str {
    match key {
        "Backspace" => "\u{e003}",
        "Tab" => "\u{e004}",
        "Enter" => "\u{e007}",
        "Escape" => "\u{e00c}",
        "End" => "\u{e010}",
        "Home" => "\u{e011}",
        "ArrowLeft" => "\u{e012}",
        "ArrowUp" => "\u{e013}",
        "ArrowRight" => "\u{e014}",
        "ArrowDown" => "\u{e015}",
        letter => letter,
    }
}

async fn webdriver_call(
    client: &Client,
    method: &str,
    path: &str,
    body: &Value,
) -> Result<Value, BrowserError> {
    let (code, response) = client.call(method, path, body).await?;
    let value = response["value"].clone();
    if code == 200 {
        return Ok(value);
    }
    let message = value["message"].as_str().unwrap_or("no error message").to_owned();
    Err(BrowserError::Rejected { command: format!("{method} {path} {body}"), message })
}
