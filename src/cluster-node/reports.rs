//! Fetches the reports of the other members for the [overview](larder_hub::overview), and answers
//! their requests.

use std::sync::Arc;

use futures_util::future::join_all;
use tokio::time::timeout;

use crate::node::Node;
use crate::rpc::message::{RpcRequest, RpcResponse};
use larder_cluster_rules::id::NodeId;
use larder_hub::Hub;
use larder_hub::overview::report::Report;
use larder_hub::overview::service::REPORT_TIMEOUT;

/// Fetches the reports whenever they are wanted.
pub(super) async fn fetch_when_wanted(node: Arc<Node>) {
    let reports = &node.hub().overviews.other_reports;
    loop {
        reports.wanted().await;
        let table = node.ownership().table();
        let others = table.members.iter().filter(|member| member.id != node.id());
        let fetched = join_all(others.map(|member| fetch(&node, member.id))).await;
        reports.publish(fetched.into_iter().flatten().collect());
    }
}

/// The report of a node; `None` if it does not answer, or if its report is malformed.
async fn fetch(node: &Node, from: NodeId) -> Option<Arc<Report>> {
    let reply = node
        .rpc()
        .call(from, &RpcRequest::GetReport, &[], REPORT_TIMEOUT)
        .await
        .ok()?;
    let report = Report::decode(&reply.payload)?;
    Some(Arc::new(Report { id: from, ..report }))
}

/// Answers [`RpcRequest::GetReport`].
pub(super) async fn answer(hub: &Hub) -> (RpcResponse, Vec<u8>) {
    match timeout(REPORT_TIMEOUT, hub.own_report()).await {
        Ok(report) => (RpcResponse::Done, report.encode()),
        Err(_) => (
            RpcResponse::Refused("the report is not ready".to_owned()),
            Vec::new(),
        ),
    }
}
