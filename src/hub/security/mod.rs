//! State that decides who may do what, and the records of it. `docs/guides/security.md` is the
//! operator's guide.
//!
//! ```text
//! entrance   who may connect
//! user       one user: passwords and permissions
//! users      all users of this node, local ones and those of the cluster
//! denials    ACL LOG
//! audit      the audit log
//! reloads    the result of the last reload of certificates, passwords and users
//! admission  a bound on connections that have not proved anything yet
//! ```

pub mod admission;
pub mod audit;
pub mod denials;
pub mod entrance;
pub mod reloads;
pub mod user;
pub mod users;

use std::sync::Arc;

use larder_base::lock::RwLock;
use larder_config::tls::{Expiry, TlsConfigs};

/// Users, certificates and logs.
#[derive(Default)]
pub struct Security {
    pub users: users::Users,
    pub denials: denials::Denials,
    pub audit: audit::AuditLog,
    pub reloads: reloads::Reloads,
    /// For new connections; `None` if no port uses TLS.
    pub tls: RwLock<Option<Arc<TlsConfigs>>>,
}

impl Security {
    /// The expiries of the certificates in use; none without TLS.
    pub fn certificate_expiries(&self) -> Vec<Expiry> {
        self.tls
            .read()
            .as_ref()
            .map(|tls| tls.expiries.clone())
            .unwrap_or_default()
    }
}
