//! What the compose files and HAProxy leave open to a client without the password.

use super::nodes::ask;
use std::fs;
use std::io::Read;
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use support::deployed::{self, list, string};
use support::server::{Server, reserve_port, wait_until};
use support::tool::{self, Background};

#[test]
fn a_port_beyond_loopback_needs_a_password() {
    let mut public = Vec::new();
    for entry in fs::read_dir(deployed::path("")).expect("a folder") {
        let name = entry.expect("an entry").file_name().display().to_string();
        if !name.ends_with(".yml") {
            continue;
        }
        let file = deployed::document(&name);
        let services = file["services"].as_object().expect("services");
        let mut ports = services
            .values()
            .flat_map(|service| list(service, "/ports"));
        if ports.all(|port| string(port, "").starts_with("127.0.0.1:")) {
            continue;
        }

        for (_, node) in services
            .iter()
            .filter(|(service, _)| service.starts_with("larder"))
        {
            let own = node.pointer("/environment/LARDER_REQUIREPASS");
            let password = own.unwrap_or(&node["environment"]["<<"]["LARDER_REQUIREPASS"]);
            // With `:?`, Compose refuses the file if the variable is missing or empty.
            let is_required = string(password, "").starts_with("${LARDER_REQUIREPASS:?");
            assert!(is_required, "docker/{name} has the password {password}");
        }
        public.push(name);
    }
    public.sort();
    assert_eq!(public, ["external.yml", "public.yml"]);
}

#[test]
#[ignore = "nightly: waits for a timeout of HAProxy"]
fn a_silent_client_cannot_keep_its_place_in_haproxy() {
    if !tool::is_installed("haproxy", &["-v"]) {
        return;
    }
    let server = Server::start(&["--requirepass", "hush", "--auth-timeout", "1"]);
    let address = SocketAddr::from(([127, 0, 0, 1], reserve_port()));
    let shipped = deployed::text("haproxy/haproxy.cfg");
    let (defaults, _) = shipped.split_once("\nfrontend ").expect("a frontend");
    let file = tempfile::NamedTempFile::new().expect("a file");
    let node = server.address();
    let proxy = format!("listen one\nbind {address}\nmaxconn 1\nserver node {node} no-check\n");
    fs::write(&file, format!("{defaults}{proxy}")).expect("written");
    let _haproxy = Background::start(Command::new("haproxy").arg("-f").arg(file.path()));
    let is_served = || ask(address, &["AUTH", "hush"]).is_some();
    wait_until("HAProxy serves", is_served);

    let mut silent = TcpStream::connect(address).expect("a connection");
    silent
        .read_to_end(&mut Vec::new())
        .expect("the server closes its side");
    wait_until("the only place is free again", is_served);
}
