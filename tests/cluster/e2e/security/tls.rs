//! TLS in a cluster, for its clients and between its gateways.

use std::net::SocketAddr;
use std::process::Command;

use support::cluster::Cluster;
use support::program::larder_path;
use support::tls::Authority;
use support::tool;

/// Flags of nodes with TLS on all client ports.
pub const TLS_CLUSTER_FLAGS: [&str; 6] = [
    "--tls-cluster",
    "yes",
    "--gateway-port",
    "6380",
    "--cluster-port",
    "16379",
];

#[test]
fn a_cluster_redirects_and_forwards_with_tls() {
    let Some(own) = Authority::new() else { return };
    let cluster = Cluster::start(
        3,
        &[&own.server_flags("6390")[..], &TLS_CLUSTER_FLAGS].concat(),
    );
    cluster.wait_ok();
    let at = |port| SocketAddr::new(cluster.address(0).ip(), port);
    let redirected = own.cli(Some(&own), at(6390), "SET a 1\nSET b 2\nSET c 3\nSET d 4\n");
    assert!(
        redirected.matches("OK\n").count() == 4 && redirected.contains(":6390"),
        "{redirected}"
    );
    assert_eq!(
        own.cli(Some(&own), at(6380), "MGET a b c d\nDBSIZE\n"),
        "1\n2\n3\n4\n4\n"
    );
    let mut status = Command::new(larder_path());
    status.args([
        "cluster",
        "wait",
        "--size",
        "3",
        "-h",
        &at(0).ip().to_string(),
    ]);
    status.envs(
        [
            "LARDER_TLS_CA_CERT_FILE",
            "LARDER_TLS_CERT_FILE",
            "LARDER_TLS_KEY_FILE",
        ]
        .into_iter()
        .zip(&own.files),
    );
    let finished = tool::run(
        status
            .env("LARDER_TLS_PORT", "6390")
            .env("LARDER_TLS_CLUSTER", "yes"),
        b"",
    );
    assert!(finished.status.success(), "{}", finished.all());
}

#[test]
fn external_clients_get_a_certificate_of_their_own() {
    let Some(own) = Authority::new() else { return };
    let Some(external) = Authority::new() else {
        return;
    };
    let files = [
        "--tls-external-cert-file",
        &external.files[1],
        "--tls-external-key-file",
        &external.files[2],
    ];
    let flags = [
        &own.server_flags("6390")[..],
        &TLS_CLUSTER_FLAGS,
        &files,
        &["--cluster-external-port", "6391"],
    ];
    let cluster = Cluster::start(1, &flags.concat());
    cluster.wait_ok();
    for (trusted, expected) in [(&own, [true, false]), (&external, [false, true])] {
        let ping = |port| {
            trusted.cli(
                Some(&own),
                SocketAddr::new(cluster.address(0).ip(), port),
                "PING\n",
            )
        };
        assert_eq!([6390, 6391].map(|port| ping(port) == "PONG\n"), expected);
    }
}
