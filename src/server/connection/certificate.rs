//! The client's certificate: authentication by it (`tls-auth-clients-user`), and the reason why it
//! is not taken.

use std::io;

use tracing::warn;

use super::Connection;
use larder_base::lock::Mutex;
use larder_command::acl::login;
use larder_command::core::context::WorkerLocal;
use larder_config::choices::CertificateUser;
use larder_config::tls;

/// Logs the cause and the cure of a failed handshake, because the client gets only a code. Each
/// cause is logged once, so that no client can fill the log.
pub(super) fn explain_failure(peer: &str, error: &io::Error) {
    static EXPLAINED: Mutex<Vec<&str>> = Mutex::new(Vec::new());
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    let Some(advice) = cause.and_then(tls::advice::of_handshake) else {
        return;
    };
    let mut explained = EXPLAINED.lock();
    if !explained.contains(&advice) {
        explained.push(advice);
        warn!("the client {peer} cannot connect with TLS: {advice}");
    }
}

impl Connection {
    /// Authenticates the session once, when the TLS handshake has ended.
    #[inline]
    pub(super) fn use_certificate(&mut self, worker: &WorkerLocal) {
        if self.awaits_certificate && !self.socket.is_in_handshake() {
            self.authenticate_by_certificate(worker);
        }
    }

    #[cold]
    fn authenticate_by_certificate(&mut self, worker: &WorkerLocal) {
        self.awaits_certificate = false;
        if worker.hub.config.load().tls_auth_clients_user == CertificateUser::CommonName
            && let Some(name) = self.socket.peer_certificate().and_then(tls::common_name)
        {
            login::authenticate_certificate(&worker.hub, &mut self.movable.session, &name);
        }
    }
}
