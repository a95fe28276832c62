//! A certificate or token that expires, and the time at which its renewal is due. This module does no I/O.

use std::fmt;

use jiff::{SignedDuration, Timestamp};

use crate::Validity;

/// How long before its expiry a credential should be renewed.
pub(super) const NOTICE_PERIOD: SignedDuration = SignedDuration::from_hours(30 * 24);
/// A credential with at most this lifetime counts as short-lived. Its renewal is due when a tenth of its lifetime is left, because
/// `NOTICE_PERIOD` would be too early: cert-manager, for example, renews a 90-day certificate only 30 days before it expires.
const SHORT_LIFETIME: SignedDuration = SignedDuration::from_hours(100 * 24);

/// What a credential is used for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Usage {
    /// The certificate that authenticates this process to the API server.
    Client,
    /// The certificate that a server of this process presents.
    Serving,
    /// The CAs that verify the API server.
    Ca,
    /// The bearer token that authenticates this process to the API server.
    Token,
}

impl Usage {
    /// The label value that identifies this usage in metrics.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Serving => "serving",
            Self::Ca => "ca",
            Self::Token => "token",
        }
    }
}

impl fmt::Display for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Client => "client certificate",
            Self::Serving => "serving certificate",
            Self::Ca => "CA certificate",
            Self::Token => "token",
        })
    }
}

/// How a credential is probably renewed, judging by its source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Renewal {
    /// An administrator usually renews the credential, as with a certificate inside a kubeconfig.
    Manual,
    /// Another program may renew the credential, as cert-manager and the kubelet do with files.
    Unknown,
    /// This process gets a new credential from a credential plugin when the current credential expires.
    Plugin,
}

/// A certificate or token that expires. It holds no secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Credential {
    /// What the credential is used for.
    pub usage: Usage,
    /// The file that contains the credential, or the command of the plugin that printed it.
    pub file: String,
    /// The period in which the credential is valid.
    pub validity: Validity,
    pub(super) renewal: Renewal,
}

impl Credential {
    /// Describes a credential that was loaded from `file`.
    #[must_use]
    pub fn new(usage: Usage, file: impl fmt::Display, validity: Validity, renewal: Renewal) -> Self {
        Self { usage, file: file.to_string(), validity, renewal }
    }

    /// The time by which the credential should have been renewed, whether by hand or automatically.
    #[must_use]
    pub fn renewal_due(&self) -> Timestamp {
        match self.renewal {
            Renewal::Plugin => self.validity.not_after,
            // cert-manager renews after two thirds of the lifetime, and the kubelet after at most nine tenths.
            _ if self.lifetime() <= SHORT_LIFETIME => self.before_expiry(self.lifetime() / 10),
            _ => self.before_expiry(NOTICE_PERIOD),
        }
    }

    /// Returns a message that explains why the credential is not valid at `now`, or `None` if it is valid. The message names the file and
    /// the date.
    #[must_use]
    pub fn fault(&self, now: Timestamp) -> Option<String> {
        let Self { usage, file, validity: Validity { not_before, not_after }, .. } = self;
        if now > *not_after {
            Some(format!("the {usage} from {file} expired at {not_after}"))
        } else if now < *not_before {
            Some(format!("the {usage} from {file} is not valid before {not_before}"))
        } else {
            None
        }
    }

    pub(super) fn lifetime(&self) -> SignedDuration {
        self.validity.not_after.duration_since(self.validity.not_before)
    }

    pub(super) fn before_expiry(&self, duration: SignedDuration) -> Timestamp {
        self.validity.not_after.saturating_sub(duration).unwrap_or(Timestamp::MIN)
    }

    pub(super) fn has_same_source(&self, other: &Self) -> bool {
        self.usage == other.usage && self.file == other.file
    }
}
