//! The metrics of listeners for terminals.

use verge_service::admin::metrics::family;

use crate::listener::Listener;

pub(super) fn metrics(listeners: &[std::sync::Arc<Listener>]) -> String {
    let all = listeners.iter().filter_map(|one| Some((one.shown_url(), one.terminals()?)));
    let all = Vec::from_iter(all);
    if all.is_empty() {
        return String::new();
    }
    let (mut frames, mut commands) = (Vec::new(), Vec::new());
    for (url, terminals) in &all {
        let sample =
            |(result, count)| (vec![("listener", url.as_str()), ("result", result)], count);
        frames.extend(terminals.counts.frames().map(sample));
        commands.extend(terminals.counts.commands().map(sample));
    }
    family("terminal_frames_total", "Frames from terminals, by result", frames)
        + &family("terminal_commands_total", "Commands for terminals, by result", commands)
}
