//! The thread that deletes stale entries. Jobs that arrive during a scan are batched into the next scan.

use std::{
    collections::{BTreeSet, HashMap},
    io,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use service_api::address::Family;

use super::{Fronts, is_stale_if, netlink::Conntrack};
use crate::{
    addresses::has_local_route,
    nft::wire::{Socket, SocketError},
};

/// The frontends whose entries are to be checked, and the node's addresses.
#[derive(Debug, Default)]
struct Job {
    fronts: Fronts,
    local: BTreeSet<IpAddr>,
}

/// The handle of the thread, which exits when the handle is dropped.
#[derive(Debug)]
pub struct Cleaner {
    jobs: mpsc::Sender<Job>,
    deleted: Arc<AtomicU64>,
}

impl Cleaner {
    /// Starts the thread in the network namespace of the calling thread.
    pub fn start(families: &[Family]) -> io::Result<Self> {
        Self::with_observer(families, |_, _, _| {})
    }

    /// Starts the thread, which calls `observe` after each scan with the number of deleted entries and the time taken.
    pub(crate) fn with_observer(
        families: &[Family],
        observe: impl Fn(Family, u64, Duration) + Send + 'static,
    ) -> io::Result<Self> {
        let (jobs, job_queue) = mpsc::channel();
        let (deleted, families) = (Arc::new(AtomicU64::new(0)), families.to_vec());
        let count = Arc::clone(&deleted);
        thread::Builder::new()
            .name("conntrack".to_owned())
            .spawn(move || process_jobs(&job_queue, &families, &count, observe))?;
        Ok(Self { jobs, deleted })
    }

    /// Schedules the deletion of the stale entries of these frontends. Addresses with a local route count as the node's addresses, and so
    /// do the addresses in `local`.
    pub fn clean(&self, fronts: Fronts, local: BTreeSet<IpAddr>) {
        if !fronts.is_empty() && self.jobs.send(Job { fronts, local }).is_err() {
            tracing::warn!("the conntrack cleaner has stopped; stale UDP entries will remain");
        }
    }

    /// The number of entries that have been deleted.
    pub fn deleted(&self) -> u64 {
        self.deleted.load(Ordering::Relaxed)
    }
}

fn process_jobs(
    job_queue: &mpsc::Receiver<Job>,
    families: &[Family],
    deleted: &AtomicU64,
    observe: impl Fn(Family, u64, Duration),
) {
    while let Ok(mut job) = job_queue.recv() {
        while let Ok(more) = job_queue.try_recv() {
            job.fronts.extend(more.fronts);
            job.local = more.local;
        }
        for family in families {
            let start = Instant::now();
            let result = clean(*family, &job);
            observe(*family, *result.as_ref().unwrap_or(&0), start.elapsed());
            match result {
                Ok(0) => {}
                Ok(count) => {
                    deleted.fetch_add(count, Ordering::Relaxed);
                    tracing::info!(%family, count, "deleted stale UDP conntrack entries");
                }
                Err(error) => {
                    tracing::warn!(%family, %error, "failed to delete stale UDP conntrack entries");
                }
            }
        }
    }
}

fn clean(family: Family, job: &Job) -> Result<u64, SocketError> {
    let mut conntrack = Conntrack::open()?;
    let mut entries = conntrack.udp_entries(family, |flow| is_stale_if(flow, &job.fronts, |_| true))?;
    // The rules serve node ports on every address that has a local route, even if no interface has that address.
    let (mut routes, mut local) = (Socket::route()?, HashMap::new());
    entries.retain(|entry| {
        is_stale_if(&entry.flow, &job.fronts, |ip| {
            job.local.contains(&ip) || *local.entry(ip).or_insert_with(|| has_local_route(&mut routes, ip))
        })
    });
    conntrack.delete(family, &entries)?;
    Ok(u64::try_from(entries.len()).unwrap_or(u64::MAX))
}
