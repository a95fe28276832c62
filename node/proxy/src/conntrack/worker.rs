//! The thread that deletes stale entries. Jobs that arrive during a scan are batched into the next scan.

use std::{
    collections::{BTreeSet, HashMap},
    io,
    net::IpAddr,
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use service_api::address::Family;
use service_netlink::socket::{Socket, SocketError, Subsystem};

use super::{UdpFrontends, is_stale, netlink::Conntrack};
use crate::addresses::has_local_route;

/// The frontends whose entries are to be checked, and the node's addresses.
#[derive(Debug, Default)]
struct Job {
    frontends: UdpFrontends,
    local: BTreeSet<IpAddr>,
}

/// The handle of the thread, which exits when the handle is dropped.
#[derive(Debug)]
pub struct Cleaner {
    jobs: mpsc::Sender<Job>,
}

impl Cleaner {
    /// Starts the thread in the network namespace of the calling thread. It calls `observe` after each scan, with the number of deleted
    /// entries and the time taken.
    pub fn start(
        families: &[Family],
        observe: impl Fn(Family, u64, Duration) + Send + 'static,
    ) -> io::Result<Self> {
        let (jobs, job_queue) = mpsc::channel();
        let families = families.to_vec();
        thread::Builder::new()
            .name("conntrack".to_owned())
            .spawn(move || process_jobs(&job_queue, &families, observe))?;
        Ok(Self { jobs })
    }

    /// Schedules the deletion of the stale entries of these frontends. Addresses with a local route count as the node's addresses, and so
    /// do the addresses in `local`.
    pub fn clean(&self, frontends: UdpFrontends, local: BTreeSet<IpAddr>) {
        if !frontends.is_empty() && self.jobs.send(Job { frontends, local }).is_err() {
            tracing::warn!("the conntrack cleaner has stopped; stale UDP entries will remain");
        }
    }
}

fn process_jobs(
    job_queue: &mpsc::Receiver<Job>,
    families: &[Family],
    observe: impl Fn(Family, u64, Duration),
) {
    while let Ok(mut job) = job_queue.recv() {
        while let Ok(more) = job_queue.try_recv() {
            job.frontends.extend(more.frontends);
            job.local = more.local;
        }
        for family in families {
            let start = Instant::now();
            let result = clean(*family, &job);
            observe(*family, *result.as_ref().unwrap_or(&0), start.elapsed());
            match result {
                Ok(0) => {}
                Ok(count) => tracing::info!(%family, count, "deleted stale UDP conntrack entries"),
                Err(error) => {
                    tracing::warn!(%family, %error, "failed to delete stale UDP conntrack entries");
                }
            }
        }
    }
}

fn clean(family: Family, job: &Job) -> Result<u64, SocketError> {
    let mut conntrack = Conntrack::open()?;
    let mut entries = conntrack.udp_entries(family, |flow| is_stale(flow, &job.frontends, |_| true))?;
    // The rules serve node ports on every address that has a local route, even if no interface has that address.
    let (mut routes, mut local) = (Socket::open(Subsystem::Route)?, HashMap::new());
    entries.retain(|entry| {
        is_stale(&entry.flow, &job.frontends, |ip| {
            job.local.contains(&ip) || *local.entry(ip).or_insert_with(|| has_local_route(&mut routes, ip))
        })
    });
    conntrack.delete(family, &entries)?;
    Ok(u64::try_from(entries.len()).unwrap_or(u64::MAX))
}
