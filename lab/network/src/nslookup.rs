//! A small `nslookup` for commands in pods, because the host may not have that program. It queries the pod's resolver and prints in
//! busybox's format.

use std::{
    fs, io,
    net::{IpAddr, SocketAddr, UdpSocket},
    time::Duration,
};

use hickory_proto::{
    op::{Message, Query, ResponseCode},
    rr::{Name, RData, Record, RecordType},
};

/// The program name that selects this emulation.
pub const NAME: &str = "nslookup";
const PORT: u16 = 53;
const TIMEOUT: Duration = Duration::from_secs(5);
const MAX_DATAGRAM_BYTES: usize = 4096;

/// Looks up the name in the arguments and returns the output.
///
/// # Errors
/// Returns the error output if the arguments are invalid or the name has no address.
pub fn run(words: &[String]) -> Result<String, String> {
    let mut names = words.iter().filter(|word| !word.starts_with('-'));
    let Some(name) = names.next() else { return Err("nslookup: a name is required\n".to_owned()) };
    let file = fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    let resolver = Resolver::of(&file);
    let server = match names.next() {
        Some(server) => {
            server.parse().map_err(|_| format!("nslookup: {server} is not a valid IP address\n"))?
        }
        None => resolver.server.ok_or("nslookup: /etc/resolv.conf has no nameserver\n")?,
    };
    let header = format!("Server:\t\t{server}\nAddress:\t{}\n\n", SocketAddr::new(server, PORT));
    let mut last_error = String::new();
    for candidate in resolver.candidates(name) {
        match look_up(server, &candidate) {
            Ok(found) if !found.is_empty() => return Ok(header + &found),
            Ok(_) => last_error = format!("*** Can't find {name}: No answer\n"),
            Err(reason) => last_error = format!("** server can't find {candidate}: {reason}\n"),
        }
    }
    Err(header + &last_error)
}

/// The settings in a `resolv.conf`.
#[derive(Debug, Default, PartialEq, Eq)]
struct Resolver {
    server: Option<IpAddr>,
    search: Vec<String>,
    /// The option `ndots`: a name with at least this many dots is tried without a search domain first.
    ndots: usize,
}

impl Resolver {
    fn of(file: &str) -> Self {
        let mut resolver = Self { ndots: 1, ..Self::default() };
        for line in file.lines() {
            let mut words = line.split_whitespace();
            match words.next() {
                Some("nameserver") if resolver.server.is_none() => {
                    resolver.server = words.next().and_then(|ip| ip.parse().ok());
                }
                Some("search") => resolver.search = words.map(str::to_owned).collect(),
                Some("options") => {
                    let mut ndots = words.filter_map(|word| word.strip_prefix("ndots:")?.parse().ok());
                    resolver.ndots = ndots.next().unwrap_or(resolver.ndots);
                }
                _ => {}
            }
        }
        resolver
    }

    /// Returns the names to query, in order.
    fn candidates(&self, name: &str) -> Vec<String> {
        if name.ends_with('.') {
            return vec![name.to_owned()];
        }
        let mut all: Vec<String> = self.search.iter().map(|domain| format!("{name}.{domain}")).collect();
        let position = if name.matches('.').count() >= self.ndots { 0 } else { all.len() };
        all.insert(position, name.to_owned());
        all
    }
}

fn look_up(server: IpAddr, name: &str) -> Result<String, String> {
    let mut text = String::new();
    for kind in [RecordType::A, RecordType::AAAA] {
        let answer = send_query(server, name, kind).map_err(|error| error.to_string())?;
        match answer.metadata.response_code {
            ResponseCode::NoError => text += &format_records(&answer.answers),
            code => return Err(response_code_text(code)),
        }
    }
    Ok(text)
}

fn response_code_text(code: ResponseCode) -> String {
    match code {
        ResponseCode::NXDomain => "NXDOMAIN".to_owned(),
        ResponseCode::ServFail => "SERVFAIL".to_owned(),
        other => other.to_string(),
    }
}

fn send_query(server: IpAddr, name: &str, kind: RecordType) -> io::Result<Message> {
    let mut request = Message::query();
    request.metadata.recursion_desired = true;
    let fully_qualified = format!("{}.", name.trim_end_matches('.'));
    request.add_query(Query::query(Name::from_ascii(fully_qualified).map_err(io::Error::other)?, kind));
    let unspecified_ip: IpAddr = if server.is_ipv4() { [0; 4].into() } else { [0; 16].into() };
    let socket = UdpSocket::bind((unspecified_ip, 0))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.connect((server, PORT))?;
    socket.send(&request.to_vec().map_err(io::Error::other)?)?;
    let mut buffer = [0; MAX_DATAGRAM_BYTES];
    let length = socket.recv(&mut buffer)?;
    Message::from_vec(&buffer[..length]).map_err(io::Error::other)
}

fn format_records(records: &[Record]) -> String {
    let without_trailing_dot = |name: &Name| name.to_ascii().trim_end_matches('.').to_owned();
    let line = |record: &Record| {
        let name = without_trailing_dot(&record.name);
        Some(match &record.data {
            RData::CNAME(target) => format!("{name}\tcanonical name = {}\n", without_trailing_dot(&target.0)),
            RData::A(ip) => format!("Name:\t{name}\nAddress: {ip}\n"),
            RData::AAAA(ip) => format!("Name:\t{name}\nAddress: {ip}\n"),
            _ => return None,
        })
    };
    records.iter().filter_map(line).collect()
}

#[cfg(test)]
mod tests {
    use hickory_proto::rr::rdata;

    use super::*;

    const RESOLV_CONF: &str = "search demo.svc.cluster.local svc.cluster.local\nnameserver 10.96.0.10\nnameserver 10.96.0.11\noptions ndots:5\n";

    #[test]
    fn candidates_follow_the_search_list_and_ndots() {
        let resolver = Resolver::of(RESOLV_CONF);
        assert_eq!(resolver.server, Some([10, 96, 0, 10].into()));
        assert_eq!(
            resolver.candidates("hello"),
            ["hello.demo.svc.cluster.local", "hello.svc.cluster.local", "hello"]
        );
        assert_eq!(resolver.candidates("a.b.c.d.e.f")[0], "a.b.c.d.e.f");
        assert_eq!(resolver.candidates("ghcr.io."), ["ghcr.io."]);
        assert_eq!(Resolver::of("").candidates("hello"), ["hello"]);
    }

    #[test]
    fn records_are_printed_in_the_format_of_busybox() {
        let name = Name::from_ascii("registry.demo.svc.cluster.local.").unwrap();
        let alias = RData::CNAME(rdata::CNAME(Name::from_ascii("ghcr.io.").unwrap()));
        let records = [
            Record::from_rdata(name.clone(), 5, alias),
            Record::from_rdata(name, 5, RData::from(IpAddr::from([10, 0, 0, 1]))),
        ];
        assert_eq!(
            format_records(&records),
            "registry.demo.svc.cluster.local\tcanonical name = ghcr.io\nName:\tregistry.demo.svc.cluster.local\nAddress: 10.0.0.1\n"
        );
    }
}
