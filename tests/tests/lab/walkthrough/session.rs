//! Runs kubectl commands and compares their output with a transcript.

use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

use service_tests::cli::{
    kubectl::Output,
    transcript::{Mismatch, compare, compare_unordered},
};

use service_tests::cli::user::LabUser;

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
/// How long pods and controllers may take to react to a command.
const TIMEOUT: Duration = Duration::from_mins(1);

/// A running lab and a kubectl client for it. The output of kubectl is compared with a transcript.
pub(crate) struct Session {
    pub(crate) user: LabUser,
}

impl Session {
    pub(crate) async fn start(program: PathBuf) -> Self {
        Self { user: LabUser::start(BINARY, program, &["--nodes", "3"]).await }
    }

    pub(crate) async fn run(&self, line: &str, input: &str) -> Output {
        self.user
            .run(line.strip_prefix("kubectl ").expect("the command should start with kubectl"), input)
            .await
    }

    /// Runs a command that must succeed and print `transcript`. Any warnings must come first in `transcript`.
    pub(crate) async fn assert_prints(&self, line: &str, transcript: &str) {
        self.assert_prints_with_input(line, "", transcript).await;
    }

    /// Like `assert_prints`, with `input` as standard input.
    pub(crate) async fn assert_prints_with_input(&self, line: &str, input: &str, transcript: &str) {
        let output = self.run(line, input).await;
        let text = output.err + &output.out;
        assert!(output.success, "$ {line}\n{text}");
        compare(transcript, &text).unwrap_or_else(|mismatch| panic!("{mismatch} in\n$ {line}\n{text}"));
    }

    /// Runs a command that must fail and print `transcript` to standard error.
    pub(crate) async fn assert_fails(&self, line: &str, input: &str, transcript: &str) {
        let output = self.run(line, input).await;
        assert!(!output.success, "$ {line} succeeded unexpectedly\n{}", output.out);
        compare(transcript, &output.err)
            .unwrap_or_else(|error| panic!("{error} in\n$ {line}\n{}", output.err));
    }

    /// Repeats a command until it prints `transcript`.
    pub(crate) async fn until_prints(&self, line: &str, transcript: &str) {
        self.repeat(line, |text| compare(transcript, text)).await;
    }

    /// Repeats a command until it prints the lines of `transcript` in any order.
    pub(crate) async fn until_prints_unordered(&self, line: &str, transcript: &str) {
        self.repeat(line, |text| compare_unordered(transcript, text)).await;
    }

    async fn repeat(&self, line: &str, check: impl Fn(&str) -> Result<(), Mismatch>) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let output = self.run(line, "").await;
            let text = output.err + &output.out;
            let Err(mismatch) = check(&text) else { return };
            assert!(Instant::now() < deadline, "timed out: {mismatch} in\n$ {line}\n{text}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}
