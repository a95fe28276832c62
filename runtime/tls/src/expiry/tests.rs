//! Tests of the expiry warnings. The current time is an argument, so the tests can move the clock forward or back without waiting.

use rstest::rstest;

use super::*;
use crate::Validity;

const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

fn credential(start: i64, lifetime: i64, renewal: Renewal) -> Credential {
    Credential::new(
        Usage::Client,
        "/etc/client.crt",
        Validity::from_seconds(start, start + lifetime),
        renewal,
    )
}

#[rstest]
#[case::kubeadm(365 * DAY, Renewal::Manual, 30 * DAY)]
#[case::one_year_certificate_file(365 * DAY, Renewal::Unknown, 30 * DAY)]
#[case::sixty_day_certificate_file(60 * DAY, Renewal::Unknown, 30 * DAY)]
#[case::one_day_certificate_in_a_kubeconfig(DAY, Renewal::Manual, 30 * DAY)]
#[case::one_day_certificate_file(DAY, Renewal::Unknown, DAY / 10)]
fn the_first_warning_depends_on_the_lifetime_and_the_source(
    #[case] lifetime: i64,
    #[case] renewal: Renewal,
    #[case] lead_time: i64,
) {
    let mut reminder = Reminder::new(credential(0, lifetime, renewal), &[]);
    assert_eq!(reminder.take_notice(at(lifetime - lead_time - 1)), None);
    assert_eq!(reminder.take_notice(at(lifetime - lead_time + 1)), Some(Notice::ExpiresSoon));
}

#[test]
fn a_notice_is_repeated_daily_and_the_expiry_is_logged_immediately() {
    let loaded = credential(0, 365 * DAY, Renewal::Manual);
    let mut reminder = Reminder::new(loaded.clone(), &[]);
    for (now, expected) in [
        (340 * DAY, Some(Notice::ExpiresSoon)),
        (340 * DAY + 23 * HOUR, None),
        (341 * DAY, Some(Notice::ExpiresSoon)),
        // The clock is set back.
        (337 * DAY, Some(Notice::ExpiresSoon)),
        (365 * DAY, Some(Notice::ExpiresSoon)),
        (365 * DAY + 1, Some(Notice::Expired)),
        (365 * DAY + HOUR, None),
        (367 * DAY, Some(Notice::Expired)),
    ] {
        // Reloading an unchanged file changes nothing.
        reminder = Reminder::new(loaded.clone(), &[reminder]);
        assert_eq!(reminder.take_notice(at(now)), expected, "day {}", now / DAY);
    }
}

#[rstest]
#[case::cert_manager(90 * DAY, 61 * DAY)]
#[case::kubelet(10 * DAY, 9 * DAY)]
fn a_renewed_credential_is_logged_only_when_its_next_renewal_is_overdue(
    #[case] lifetime: i64,
    #[case] renewed_after: i64,
) {
    let first = Reminder::new(credential(0, lifetime, Renewal::Unknown), &[]);
    let mut second = Reminder::new(credential(renewed_after, lifetime, Renewal::Unknown), &[first]);
    assert_eq!(second.take_notice(at(2 * renewed_after)), None);
    assert_eq!(second.take_notice(at(renewed_after + lifetime - HOUR)), Some(Notice::ExpiresSoon));
}

#[test]
fn the_certificate_of_a_plugin_is_logged_only_once_it_has_expired() {
    let mut reminder = Reminder::new(credential(0, 10 * DAY, Renewal::Plugin), &[]);
    assert_eq!(reminder.take_notice(at(10 * DAY)), None);
    assert_eq!(reminder.take_notice(at(10 * DAY + 1)), Some(Notice::Expired));
}

#[test]
fn fault_message_includes_the_file_and_the_date() {
    let fault = |now| credential(DAY, DAY, Renewal::Manual).fault(at(now));
    assert_eq!(
        fault(0).unwrap(),
        "the client certificate from /etc/client.crt is not valid before 1970-01-02T00:00:00Z"
    );
    assert_eq!(fault(DAY), None);
    assert_eq!(
        fault(3 * DAY).unwrap(),
        "the client certificate from /etc/client.crt expired at 1970-01-03T00:00:00Z"
    );
}

#[test]
fn monitored_lists_a_file_once_and_only_while_it_is_in_use() {
    let [earlier, later] = [DAY, 2 * DAY].map(|lifetime| credential(0, lifetime, Renewal::Manual));
    let (first, second) = (Monitor::default(), Monitor::default());
    first.set([later.clone()]);
    second.set([earlier.clone()]);
    assert_eq!(monitored(), [earlier]);
    drop(second);
    assert_eq!(monitored(), [later]);
    first.set([]);
    assert!(monitored().is_empty());
}
