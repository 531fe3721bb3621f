//! Access of the gateway to the connection and its worker.

use std::rc::Rc;

use crate::pool::UpstreamPool;
use larder_cluster_rules::gateway_request_order::Order;
use larder_cluster_rules::routing::{RoutingView, VersionedView};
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

impl GatewayContext<'_> {
    /// The order of the pending requests. The session keeps it, because a request that would run in
    /// place must ask it, too.
    #[inline(always)]
    pub(crate) fn order(&mut self) -> &mut Order {
        // Inline, the creation would keep this function from being inlined.
        #[cold]
        #[inline(never)]
        fn new_order() -> Box<Order> {
            Box::default()
        }

        match &mut self.session.forwarded {
            Some(order) => order,
            none => none.insert(new_order()),
        }
    }

    /// The latest routing view.
    #[inline(always)]
    pub(crate) fn view(&mut self) -> Rc<VersionedView> {
        let router = &self.worker.hub.cluster.router;
        Rc::clone(self.worker.state.routing.current(router))
    }
}
