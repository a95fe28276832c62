//! A small `wget` for commands in pods whose image is named `busybox`. It sends a GET over HTTP, with the flags and messages of busybox.
//!
//! Not every host has busybox, and some builds of its `wget` crash with a segmentation fault when `-T` is given.

use std::{
    fs,
    io::{self, Read as _, Write as _},
    net::{SocketAddr, TcpStream, ToSocketAddrs as _},
    time::Duration,
};

use axum::http::Uri;

/// The program name that selects this emulation.
pub const NAME: &str = "wget";
/// The default timeout in seconds, as in busybox.
const DEFAULT_TIMEOUT_SECONDS: u64 = 900;
const MAX_RESPONSE_BYTES: u64 = 64 << 20;

/// Fetches the URL in the arguments and returns the output.
///
/// # Errors
/// Returns the text to print on standard error.
pub fn run(words: &[String]) -> Result<String, String> {
    let options = Options::of(words)?;
    let body = fetch(&options)?;
    let file = match options.file.as_deref() {
        Some("-") => return Ok(String::from_utf8_lossy_owned(body)),
        Some(file) => file.to_owned(),
        None => {
            let last = options.url.path().rsplit('/').next().unwrap_or_default();
            if last.is_empty() { "index.html".to_owned() } else { last.to_owned() }
        }
    };
    fs::write(&file, body).map_err(|error| format!("wget: can't open '{file}': {error}\n"))?;
    Ok(if options.quiet { String::new() } else { format!("'{file}' saved\n") })
}

#[derive(Debug, PartialEq, Eq)]
struct Options {
    url: Uri,
    file: Option<String>,
    time_limit: Duration,
    quiet: bool,
}

impl Options {
    fn of(words: &[String]) -> Result<Self, String> {
        let (mut url, mut file, mut seconds, mut quiet) = (None, None, DEFAULT_TIMEOUT_SECONDS, false);
        let mut rest = words.iter();
        while let Some(word) = rest.next() {
            let Some(mut letters) = word.strip_prefix('-').filter(|letters| !letters.is_empty()) else {
                url = Some(word);
                continue;
            };
            while let Some(letter) = letters.chars().next() {
                letters = &letters[letter.len_utf8()..];
                if letter == 'q' {
                    quiet = true;
                    continue;
                }
                let attached_value = std::mem::take(&mut letters);
                let mut value = || match attached_value {
                    "" => rest.next().cloned().unwrap_or_default(),
                    attached_value => attached_value.to_owned(),
                };
                match letter {
                    'O' => file = Some(value()),
                    'T' => {
                        let text = value();
                        seconds = text.parse().map_err(|_| format!("wget: invalid number '{text}'\n"))?;
                    }
                    other => return Err(format!("wget: invalid option -- '{other}'\n")),
                }
            }
        }
        let url = url.ok_or("wget: missing URL\n")?;
        let full_url = if url.contains("://") { url.clone() } else { format!("http://{url}") };
        let parsed: Option<Uri> = full_url.parse().ok();
        let url = parsed.filter(|url| url.scheme_str() == Some("http") && url.host().is_some());
        let url = url.ok_or_else(|| format!("wget: not an http URL: {full_url}\n"))?;
        Ok(Self { url, file, time_limit: Duration::from_secs(seconds.max(1)), quiet })
    }
}

fn fetch(options: &Options) -> Result<Vec<u8>, String> {
    let host = options.url.host().unwrap_or_default();
    let port = options.url.port_u16().unwrap_or(80);
    let found = (host.trim_matches(['[', ']']), port).to_socket_addrs();
    let address =
        found.ok().and_then(|mut all| all.next()).ok_or_else(|| format!("wget: bad address '{host}'\n"))?;
    let response = send_request(options, host, address).map_err(|error| match error.kind() {
        io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock => "wget: download timed out\n".to_owned(),
        io::ErrorKind::ConnectionRefused => {
            format!("wget: can't connect to remote host ({}): Connection refused\n", address.ip())
        }
        _ => format!("wget: can't connect to remote host ({}): {error}\n", address.ip()),
    })?;
    let end = response.windows(4).position(|part| part == b"\r\n\r\n");
    let end = end.ok_or("wget: error getting response\n")?;
    let head = String::from_utf8_lossy(&response[..end]);
    let status = head.lines().next().unwrap_or_default();
    if status.split(' ').nth(1).is_some_and(|code| code.starts_with('2')) {
        return Ok(response[end + 4..].to_vec());
    }
    Err(format!("wget: server returned error: {status}\n"))
}

fn send_request(options: &Options, host: &str, address: SocketAddr) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect_timeout(&address, options.time_limit)?;
    stream.set_read_timeout(Some(options.time_limit))?;
    let path = options.url.path_and_query().map_or("/", |path| path.as_str());
    let host_header =
        if address.port() == 80 { host.to_owned() } else { format!("{host}:{}", address.port()) };
    // An HTTP/1.0 response ends when the connection closes.
    write!(
        stream,
        "GET {path} HTTP/1.0\r\nHost: {host_header}\r\nUser-Agent: Wget\r\nConnection: close\r\n\r\n"
    )?;
    let mut response = Vec::new();
    if stream.take(MAX_RESPONSE_BYTES + 1).read_to_end(&mut response)? as u64 > MAX_RESPONSE_BYTES {
        return Err(io::Error::other(format!(
            "the response exceeds the lab's limit of {} MiB",
            MAX_RESPONSE_BYTES >> 20
        )));
    }
    Ok(response)
}

#[cfg(test)]
mod tests {
    use std::{io::BufRead as _, net::TcpListener, thread};

    use rstest::rstest;

    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split_whitespace().map(str::to_owned).collect()
    }

    #[rstest]
    #[case("-qO- http://hello/", Some(("http://hello/", Some("-"), 900, true)))]
    #[case("-q -O - -T 3 hello:8080/x?y=z", Some(("http://hello:8080/x?y=z", Some("-"), 3, true)))]
    #[case("-T3 http://hello", Some(("http://hello/", None, 3, false)))]
    #[case("-T x http://hello", None)]
    #[case("-Z http://hello", None)]
    #[case("https://hello/", None)]
    #[case("-q", None)]
    fn flags_are_parsed(#[case] line: &str, #[case] expected: Option<(&str, Option<&str>, u64, bool)>) {
        let found = Options::of(&words(line)).ok();
        let expected = expected.map(|(url, file, seconds, quiet)| Options {
            url: url.parse().unwrap(),
            file: file.map(str::to_owned),
            time_limit: Duration::from_secs(seconds),
            quiet,
        });
        assert_eq!(found, expected);
    }

    /// Starts a server that responds to one request.
    fn serve(response: &'static str) -> SocketAddr {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let address = listener.local_addr().unwrap();
        thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut reader = io::BufReader::new(stream.try_clone().unwrap());
            let mut line = String::new();
            while reader.read_line(&mut line).unwrap() > 2 {
                line.clear();
            }
            stream.write_all(response.as_bytes()).unwrap();
        });
        address
    }

    #[test]
    fn responses_and_errors_are_printed_like_busybox() {
        let ok_server = serve("HTTP/1.0 200 OK\r\nA: b\r\n\r\nhello from one\n");
        assert_eq!(run(&words(&format!("-qO- http://{ok_server}/"))), Ok("hello from one\n".to_owned()));
        let not_found_server = serve("HTTP/1.1 404 Not Found\r\n\r\nno\n");
        let stderr = run(&words(&format!("-qO- http://{not_found_server}/"))).unwrap_err();
        assert_eq!(stderr, "wget: server returned error: HTTP/1.1 404 Not Found\n");
        let (_socket, closed_port) = crate::testing::refusing_address();
        let stderr = run(&words(&format!("-qO- -T 3 http://{closed_port}/"))).unwrap_err();
        assert_eq!(stderr, "wget: can't connect to remote host (127.0.0.1): Connection refused\n");
    }
}
