//! Authentication by the client's certificate (`tls-auth-clients-user`).

use super::Connection;
use crate::command::acl::login;
use crate::command::core::context::WorkerLocal;
use crate::config::choices::CertificateUser;
use crate::config::tls;

impl Connection {
    /// Authenticates the session once, when the TLS handshake has ended.
    #[inline]
    pub(super) fn use_certificate(&mut self, worker: &WorkerLocal) {
        if self.awaits_certificate && !self.stream.is_in_handshake() {
            self.authenticate_by_certificate(worker);
        }
    }

    #[cold]
    fn authenticate_by_certificate(&mut self, worker: &WorkerLocal) {
        self.awaits_certificate = false;
        if worker.hub.config.load().tls_auth_clients_user == CertificateUser::CommonName
            && let Some(name) = self.stream.peer_certificate().and_then(tls::common_name)
        {
            login::authenticate_certificate(&worker.hub, &mut self.movable.session, &name);
        }
    }
}
