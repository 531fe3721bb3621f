//! Opens the gateway's links to other nodes, and names the client on whose behalf a request is
//! sent.
//!
//! - `socket`: encrypts a link, at either end.
//! - `reply_buffer`: finds the replies in its input.

pub(crate) mod reply_buffer;
pub(crate) mod socket;

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;

use bytes::Bytes;

use crate::link::socket::LinkSocket;
use larder_cluster_rules::slot_table::Member;
use larder_command::core::gateway_link::LinkMessage;
use larder_command::core::session::Session;
use larder_hub::Hub;
use larder_resp::args::OwnedArgs;

/// Opens a link to the member with this peer address. Fails if another process has the address.
pub(crate) async fn connect(hub: &Hub, address: SocketAddr) -> io::Result<Box<LinkSocket>> {
    let link = hub.cluster.gateway_links.dial(address).await?;
    let has_address = |member: &Member| member.peer_address == address;
    if !hub
        .cluster
        .router
        .view()
        .table
        .member(link.node.id)
        .is_some_and(has_address)
    {
        return Err(io::Error::other(format!(
            "node {} is not the member at this address",
            link.node.id.short()
        )));
    }
    let socket = LinkSocket::new(link).set_registered(true)?;
    // After an ordinary close, the kernel would go on sending requests whose clients have long
    // given up. So the link closes with a reset.
    if let Some(socket) = socket.transport.registered() {
        socket.set_zero_linger()?;
    }
    Ok(socket)
}

/// A client of the gateway and its user, for the node that checks its scripts and logs its
/// commands.
#[derive(Debug)]
pub(crate) struct Caller {
    user: String,
    pub user_id: u64,
    is_restricted: bool,
    /// The encoded [`LinkMessage::Caller`].
    pub message: Bytes,
}

impl Caller {
    /// The caller of a session. `last` keeps it for the session's next request.
    pub(crate) fn of(session: &Session, last: &mut Option<Rc<Self>>) -> Rc<Self> {
        let login = session.login.user.as_deref();
        let user = login.map_or("", |user| user.name.as_str());
        let is_restricted = login.is_some_and(|user| !user.is_unrestricted());
        if last
            .as_ref()
            .is_some_and(|last| last.user != user || last.is_restricted != is_restricted)
        {
            *last = None;
        }

        Rc::clone(last.get_or_insert_with(|| {
            let message = encode_message(LinkMessage::Caller {
                user,
                address: &session.client.peer,
                is_restricted,
            });
            Rc::new(Self {
                user: user.to_owned(),
                user_id: session.user_id(),
                is_restricted,
                message,
            })
        }))
    }
}

/// Appends the request that consists of `words` to `bytes`.
pub(crate) fn append_request<W: AsRef<[u8]>>(bytes: &mut Vec<u8>, words: &[W]) {
    OwnedArgs::from_slices(words).as_args().encode_into(bytes);
}

/// Encodes the request that consists of `words`.
pub(crate) fn encode_request<W: AsRef<[u8]>>(words: &[W]) -> Vec<u8> {
    let mut bytes = Vec::new();
    append_request(&mut bytes, words);
    bytes
}

/// Encodes a message for the other end of a link.
pub(crate) fn encode_message(message: LinkMessage<'_>) -> Bytes {
    let mut bytes = Vec::new();
    message.encode_into(&mut bytes);
    bytes.into()
}

/// Turns a reply that nobody expects into the error that ends the link.
pub(crate) fn unexpected(reply: &[u8]) -> io::Error {
    io::Error::other(String::from_utf8_lossy(reply).trim_end().to_owned())
}
