//! `quorumor link test`: measures round trips, loss and rates between the members of a running cluster. `--save` writes
//! them as a network profile, which the simulator and `dev` can emulate.

use std::io;
use std::path::Path;

use super::client::Endpoint;
use super::compare::{COLUMNS_DEFAULT, attach, terminal_columns};
use super::exit::{Exit, json_text, print};
use crate::lab::results::network::Network;
use crate::lab::run::link_test;
use crate::system::advice::quoted;
use crate::text::printable;

pub(super) async fn run(endpoint: &Endpoint, json: bool, save: Option<&Path>) -> Exit {
    let is_toml = |path: &Path| {
        path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("toml"))
    };
    if save.is_some_and(|path| !is_toml(path)) {
        return Exit::Usage.because("the name of a profile ends in .toml: pass --save ours.toml");
    }
    let network = match measure(endpoint, "--http").await {
        Ok(network) => network,
        Err((exit, error)) => return exit.because(error),
    };
    let printed = print(&if json {
        json_text(&network)
    } else {
        network.text(terminal_columns(io::stdout()).unwrap_or(COLUMNS_DEFAULT))
    });
    if let Some(path) = save {
        let (name, nodes) =
            (quoted(&printable(&path.display().to_string())).to_string(), network.members.len());
        if let Err(error) = std::fs::write(path, network.profile_toml()) {
            return Exit::Failed.because(format!("cannot write {name}: {error}"));
        }
        eprintln!(
            "\nWrote {name}. To replay this network:\n  quorumor compare --simulate --profiles {name}\n  quorumor dev --nodes {nodes} --profile {name}\n{}",
            Network::LIMITS
        );
    }
    if network.unmeasured.is_empty() {
        printed
    } else {
        Exit::Failed.because("a part of the network was not measured")
    }
}

/// Measures the network through the node at `endpoint`. Error messages name `flag` as the way to select another node.
pub(super) async fn measure(endpoint: &Endpoint, flag: &str) -> Result<Network, (Exit, String)> {
    let coordinator = attach::coordinator(endpoint, flag).await?;
    let progress = |step: &str| eprintln!("Measuring: {step}");
    Box::pin(link_test::measure(endpoint, coordinator, &progress))
        .await
        .map_err(|error| attach::exit_and_message(endpoint, &error))
}
