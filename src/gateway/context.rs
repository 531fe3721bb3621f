//! Access of the gateway to the connection and its worker.

use std::rc::Rc;

use crate::pool::UpstreamPool;
use larder_cluster::routing::RoutingView;
use larder_command::core::context::WorkerLocal;
use larder_command::core::session::Session;

/// Parts of the connection and its worker that the gateway needs.
pub struct GatewayContext<'a> {
    pub upstreams: &'a Rc<UpstreamPool>,
    pub worker: &'a mut WorkerLocal,
    pub session: &'a mut Session,
    /// The routing view from before the connection began to wait for the writes of clients that
    /// have left; see [`larder_hub::clients::write_order`]. `None` if it has not waited.
    pub view_before_wait: Option<&'a RoutingView>,
}
