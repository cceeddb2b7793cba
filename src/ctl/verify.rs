//! `warren log verify` of a data directory that a broker uses: that reads its files itself, and is watched.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::call::Call;
use super::error::CtlError;
use super::verb::{Done, Group, Verb};

pub(crate) const VERB: Verb =
    Verb::new(Group::Nodes, "warren log verify", "", "Has a running broker read and check its files", run);

const SCRUB: &str = "/api/warren/scrub";
/// The exit code when not all is known to be well.
const FAILED: u8 = 1;
const PAUSE: Duration = Duration::from_millis(200);
/// A node of a cluster that finds damage begins anew, and says nothing for a moment.
const PATIENCE: Duration = Duration::from_secs(30);

fn run(call: &Call<'_>) -> Done {
    let begun = call.client.post(SCRUB, &json!({}))?.success()?.json();
    let ended = wait(call)?;
    let damage = ended["damage"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let damage: Vec<String> = damage.map(|text| format!("damage: {text}")).collect();
    if !damage.is_empty() {
        return Err(CtlError::plain(FAILED, damage.join("\n")));
    }
    if ended["rounds"] == begun["rounds"] {
        return Err(CtlError::plain(FAILED, "the broker was started again before it had read everything"));
    }
    let bytes = &ended["bytes"];
    call.line(&format!("the running broker has read {bytes} bytes of its write-ahead log and segments: ok"));
    // What a reader or another node comes across is repaired at once, and no round finds it.
    let counted = |name: &str| ended[name].as_u64().filter(|count| *count > 0);
    if let Some(count) = counted("repaired_entries") {
        eprintln!(
            "Warning: since its start it has replaced {count} damaged entries with those of other nodes: look at that disk"
        );
    } else if let Some(count) = counted("damaged_files") {
        eprintln!(
            "Warning: since its start it has met damage in {count} files, of which its log tells: look at that disk"
        );
    }
    if let Some(count) = counted("lost_entries") {
        eprintln!(
            "Warning: since its start it has given up {count} damaged entries that no other node had: they are lost, unless they were \
             consumed while it was away"
        );
    }
    Ok(())
}

/// What the node says once the round is over.
fn wait(call: &Call<'_>) -> Result<Value, CtlError> {
    let mut heard = Instant::now();
    loop {
        call.client.pause(PAUSE);
        match call.client.get(SCRUB) {
            // Without a time it is not the node's own word.
            Ok(facts) if facts["is_running"] == false && facts["since_ms"] != 0 => return Ok(facts),
            Ok(_) => heard = Instant::now(),
            Err(error) if heard.elapsed() > PATIENCE => return Err(error),
            Err(_) => {}
        }
    }
}
