//! `quorumor link test`: measures round trips, loss and rates between the members of a running cluster. `--save` writes
//! them as a network profile, which the simulator and `dev` can emulate.

use std::fs;
use std::io;
use std::path::Path;

use super::client::Endpoint;
use super::compare::{COLUMNS_DEFAULT, attach, terminal_columns};
use super::exit::{Exit, json_text, print};
use super::output_file::{self, OutputFile, Readers};
use crate::lab::results::network::Network;
use crate::lab::run::link_test;
use crate::net::load_profile;
use crate::system::advice::quoted;
use crate::text::printable;

pub(super) async fn run(endpoint: &Endpoint, json: bool, save: Option<&Path>) -> Exit {
    if let Some(Err((exit, error))) = save.map(check_target) {
        return exit.because(error);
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
    if let Some(Err(error)) = save.map(|path| save_profile(&network, path)) {
        return Exit::Failed.because(error);
    }
    if network.unmeasured.is_empty() {
        printed
    } else {
        Exit::Failed.because("a part of the network was not measured")
    }
}

fn shown(path: &Path) -> String {
    quoted(&printable(&path.display().to_string())).to_string()
}

fn has_content(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|it| it.len() > 0)
}

/// Checks that a profile can be written to `path`, and that it would replace nothing but another profile.
fn check_target(path: &Path) -> Result<(), (Exit, String)> {
    if !path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("toml")) {
        let error = "the name of a profile ends in .toml: pass --save ours.toml";
        return Err((Exit::Usage, error.to_owned()));
    }
    if path.is_dir() || has_content(path) && load_profile(&path.to_string_lossy()).is_err() {
        let error = format!("{} exists and is no network profile: pass another name", shown(path));
        return Err((Exit::Failed, error));
    }
    let created = OutputFile::create(path, Readers::Usual);
    created.map(drop).map_err(|error| (Exit::Failed, cannot_write(path, &error)))
}

fn cannot_write(path: &Path, error: &io::Error) -> String {
    format!("cannot write {}: {error}", shown(path))
}

/// Writes the profile in one step, reads it back and replays it. An incomplete test never replaces a profile.
fn save_profile(network: &Network, path: &Path) -> Result<(), String> {
    let name = shown(path);
    if !network.unmeasured.is_empty() && has_content(path) {
        return Err(format!(
            "a part of the network was not measured, so {name} is unchanged: repeat the test, or pass a new name"
        ));
    }
    output_file::write(path, |to| to.write_all(network.profile_toml().as_bytes()))
        .map_err(|error| cannot_write(path, &error))?;
    let profile = load_profile(&path.to_string_lossy()).map_err(|error| error.to_string())?;
    let columns = terminal_columns(io::stderr()).unwrap_or(COLUMNS_DEFAULT);
    eprintln!(
        "\nWrote {name}. Its round trips:\n{}To replay this network:\n  quorumor compare --simulate --profiles {name}\n  quorumor dev --nodes {} --profile {name}\n{}",
        network.replay_table(&profile, columns),
        network.members.len(),
        Network::LIMITS
    );
    Ok(())
}

/// Measures the network through the node at `endpoint`. Error messages name `flag` as the way to select another node.
pub(super) async fn measure(endpoint: &Endpoint, flag: &str) -> Result<Network, (Exit, String)> {
    let coordinator = attach::coordinator(endpoint, flag).await?;
    let progress = |step: &str| eprintln!("Measuring: {step}");
    Box::pin(link_test::measure(endpoint, coordinator, &progress))
        .await
        .map_err(|error| attach::exit_and_message(endpoint, &error))
}
