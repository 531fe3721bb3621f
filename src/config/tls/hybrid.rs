//! The server's side of the key exchange X25519MLKEM768 (draft-ietf-tls-ecdhe-mlkem), which
//! resists quantum computers.
//!
//! Current clients offer it first. Without it, a handshake falls back to their second choice, which
//! may be a curve that takes twice the time. rustls has it only with aws-lc.

use ml_kem::{Encapsulate, EncapsulationKey768, TryKeyInit};
use rustls::crypto::{ActiveKeyExchange, CompletedKeyExchange, SupportedKxGroup};
use rustls::{Error, NamedGroup, PeerMisbehaved, ProtocolVersion};

const X25519_SHARE_BYTES: usize = 32;

/// In the shares and in the secret, the part of ML-KEM precedes that of X25519.
#[derive(Debug)]
pub(super) struct X25519MlKem768;

impl SupportedKxGroup for X25519MlKem768 {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        Err(Error::General("only a server has X25519MLKEM768".into()))
    }

    fn start_and_complete(&self, client_share: &[u8]) -> Result<CompletedKeyExchange, Error> {
        let (kem_share, curve_share) = client_share
            .split_last_chunk::<X25519_SHARE_BYTES>()
            .ok_or(PeerMisbehaved::InvalidKeyShare)?;
        let key = EncapsulationKey768::new_from_slice(kem_share)
            .map_err(|_| PeerMisbehaved::InvalidKeyShare)?;

        let curve = rustls::crypto::ring::kx_group::X25519.start_and_complete(curve_share)?;
        let (ciphertext, secret) = key.encapsulate();
        Ok(CompletedKeyExchange {
            group: self.name(),
            pub_key: [&ciphertext[..], &curve.pub_key].concat(),
            secret: [&secret[..], curve.secret.secret_bytes()].concat().into(),
        })
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::X25519MLKEM768
    }

    fn usable_for_version(&self, version: ProtocolVersion) -> bool {
        version == ProtocolVersion::TLSv1_3
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_malformed_share_is_refused() {
        const SHARE_BYTES: usize = 1184 + X25519_SHARE_BYTES;
        let mut low_order_point = vec![1; SHARE_BYTES];
        low_order_point[1184..].fill(0);
        let beyond_modulus = vec![0xFF; SHARE_BYTES];

        for share in [
            Vec::new(),
            vec![1; SHARE_BYTES - 1],
            vec![1; SHARE_BYTES + 1],
            low_order_point,
            beyond_modulus,
        ] {
            let error = X25519MlKem768.start_and_complete(&share).err();
            assert_eq!(error, Some(PeerMisbehaved::InvalidKeyShare.into()));
        }
        assert!(X25519MlKem768.start_and_complete(&[1; SHARE_BYTES]).is_ok());
    }
}
