//! The validity period of a certificate, a chain or a CA bundle. This module does no I/O.

use jiff::Timestamp;
use rcgen::{CertificateParams, date_time_ymd};

/// The DER tag of a certificate's version, which X.509 version 1 omits.
const VERSION_TAG: u8 = 0xa0;

/// The period in which a certificate or a token is valid. Both ends are included.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    /// The start of the period.
    pub not_before: Timestamp,
    /// The end of the period.
    pub not_after: Timestamp,
}

impl Validity {
    /// Creates a period from seconds since 1970. Times are clamped to jiff's range, because RFC 5280's date for "no expiry" lies beyond
    /// that range.
    #[must_use]
    pub fn from_seconds(not_before: i64, not_after: i64) -> Self {
        let time = |second: i64| {
            Timestamp::from_second(second).unwrap_or(if second < 0 { Timestamp::MIN } else { Timestamp::MAX })
        };
        Self { not_before: time(not_before), not_after: time(not_after) }
    }

    /// Reads the validity period of a certificate in DER. rustls is not used for this, because it does not expose the period. It also
    /// cannot parse X.509 version 1 certificates, which API servers accept.
    #[must_use]
    pub(crate) fn of_certificate(der: &[u8]) -> Option<Self> {
        let signed_part = fields(fields(der)?.first()?)?;
        let has_version = signed_part.first()?.starts_with(&[VERSION_TAG]);
        // The serial number, the signature algorithm and the issuer come first (RFC 5280, section 4.1).
        let times = fields(signed_part.get(usize::from(has_version) + 3)?)?;
        Some(Self::from_seconds(parse_unix_time(times.first()?)?, parse_unix_time(times.get(1)?)?))
    }

    /// The period of the certificate that expires first, because a chain is valid only while all of its certificates are valid.
    #[must_use]
    pub fn of_chain(chain: &[impl AsRef<[u8]>]) -> Option<Self> {
        chain
            .iter()
            .filter_map(|der| Self::of_certificate(der.as_ref()))
            .min_by_key(|period| period.not_after)
    }

    /// The period of the CA that expires last, because a bundle can contain both an old CA and its replacement.
    #[must_use]
    pub fn of_bundle(bundle: &[impl AsRef<[u8]>]) -> Option<Self> {
        bundle
            .iter()
            .filter_map(|der| Self::of_certificate(der.as_ref()))
            .max_by_key(|period| period.not_after)
    }

    /// Whether `time` is within the period.
    #[must_use]
    pub fn contains(&self, time: Timestamp) -> bool {
        (self.not_before..=self.not_after).contains(&time)
    }
}

/// Makes a generated certificate valid from 1970 to 3000, so that it works with a wrong clock and never needs a renewal.
/// See `docs/decisions/0052-expiry.md`.
pub fn set_unlimited_validity(params: &mut CertificateParams) {
    params.not_before = date_time_ymd(1970, 1, 1);
    params.not_after = date_time_ymd(3000, 1, 1);
}

/// Splits a DER sequence into its encoded fields.
#[allow(
    clippy::redundant_closure_for_method_calls,
    reason = "the method is not generic over the reader's lifetime"
)]
fn fields(der: &[u8]) -> Option<Vec<Vec<u8>>> {
    yasna::parse_der(der, |sequence| sequence.collect_sequence_of(|field| field.read_der())).ok()
}

/// Reads a time in seconds since 1970. The encoding depends on whether the year is before 2050.
fn parse_unix_time(der: &[u8]) -> Option<i64> {
    yasna::parse_der(der, |time| Ok(time.read_utctime()?.datetime().unix_timestamp()))
        .or_else(|_| {
            yasna::parse_der(der, |time| Ok(time.read_generalized_time()?.datetime().unix_timestamp()))
        })
        .ok()
}

#[cfg(test)]
mod tests {
    use rcgen::KeyPair;

    use super::*;

    /// A certificate that is valid from the start of 2020 until the last day of `year`.
    fn certificate(year: i32) -> Vec<u8> {
        let mut params = CertificateParams::default();
        (params.not_before, params.not_after) = (date_time_ymd(2020, 1, 1), date_time_ymd(year, 12, 31));
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().to_vec()
    }

    #[test]
    fn of_certificate_reads_both_encodings_of_a_time() {
        for (year, end) in [(2030, "2030-12-31T00:00:00Z"), (2060, "2060-12-31T00:00:00Z")] {
            let validity = Validity::of_certificate(&certificate(year)).unwrap();
            assert_eq!(validity.not_before.to_string(), "2020-01-01T00:00:00Z");
            assert_eq!(validity.not_after.to_string(), end);
        }
        assert_eq!(Validity::of_certificate(&certificate(9999)).unwrap().not_after, Timestamp::MAX);
    }

    #[test]
    fn of_certificate_reads_version_1() {
        let der = certificate(2030);
        let without_version = fields(&fields(&der).unwrap()[0]).unwrap().split_off(1);
        let sequence = |fields: &[Vec<u8>]| {
            yasna::construct_der(|writer| {
                writer.write_sequence(|sequence| {
                    for field in fields {
                        sequence.next().write_der(field);
                    }
                });
            })
        };
        let version_1 = sequence(&[sequence(&without_version)]);
        assert_eq!(Validity::of_certificate(&version_1).unwrap(), Validity::of_certificate(&der).unwrap());
    }

    #[test]
    fn of_certificate_rejects_a_truncated_certificate() {
        let der = certificate(2030);
        assert!((0..der.len()).all(|length| Validity::of_certificate(&der[..length]).is_none()));
    }

    #[test]
    fn a_chain_uses_the_earliest_expiry_and_a_bundle_uses_the_latest() {
        let all =
            [certificate(2031), certificate(2030), b"junk".to_vec(), certificate(2040), certificate(2032)];
        assert_eq!(Validity::of_chain(&all), Validity::of_certificate(&all[1]));
        assert_eq!(Validity::of_bundle(&all), Validity::of_certificate(&all[3]));
    }
}
