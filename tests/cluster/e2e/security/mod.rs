//! Users, TLS, secrets and the bounds on hostile clients, in a cluster.

mod copies;
mod limits;
mod links;
mod restarts;
mod rotation;
mod settings;
mod stored_bytes;
mod strangers;
mod tls;
mod tls_clients;
mod users;
