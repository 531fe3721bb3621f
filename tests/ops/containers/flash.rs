//! The flash tier in the compose file. This needs no Docker engine.

use super::support::deployed::{self, string};

#[test]
fn one_variable_gives_the_nodes_with_keys_a_file_on_their_volume() {
    let compose = deployed::document("compose.yml");
    assert_eq!(string(&compose, "/x-environment/LARDER_FLASH_SIZE"), "${LARDER_FLASH_SIZE:-0}");
    assert_eq!(compose["services"]["gateway"]["environment"]["LARDER_FLASH_SIZE"], 0);
    let volume = format!("\nVOLUME {}\n", string(&compose, "/x-environment/LARDER_FLASH_DIR"));
    assert!(deployed::text("Dockerfile").contains(&volume), "{volume}");
}
