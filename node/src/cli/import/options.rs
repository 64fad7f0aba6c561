//! The options of Mosquitto that have no counterpart.
//!
//! One that is not listed here stops the import, because it may be a protection.

use super::file::Line;
use super::report::Report;

const LOG: &str = "the node logs to standard error: see [log]";
const STORE: &str = "every change is stored as it happens, in node.data_dir";
const CIPHERS: &str = "the node has only cipher suites with forward secrecy and AEAD";
const BRIDGE: &str = "a bridge keeps one persistent session open";
const PLUGINS: &str = "plugins do not run here: see [[auth.chain]] and [[authz.sources]]";

/// Options whose loss admits nobody, and what holds instead. A final `*` matches any end.
const HARMLESS: &[(&str, &str)] = &[
    ("allow_duplicate_messages", ""),
    ("auth_plugin_deny_special_chars", ""),
    ("auto_id_prefix", ""),
    ("autosave_*", STORE),
    ("bridge_alpn", ""),
    ("bridge_attempt_unsubscribe", ""),
    ("bridge_bind_address", ""),
    ("bridge_ciphers*", CIPHERS),
    ("bridge_insecure", "the other broker's name is always verified"),
    ("bridge_max_*", ""),
    ("bridge_receive_maximum", ""),
    ("bridge_reload_type", ""),
    ("bridge_session_expiry_interval", ""),
    ("bridge_tcp_*", ""),
    ("ciphers*", CIPHERS),
    ("cleansession", BRIDGE),
    ("connection_messages", LOG),
    ("dhparamfile", CIPHERS),
    ("disable_client_cert_date_checks", "the validity of certificates is always checked"),
    ("enable_control_api", "see [admin]"),
    ("http_dir", "the node serves no files"),
    ("idle_timeout", BRIDGE),
    ("keepalive_interval", ""),
    ("local_*", "a bridge is no client of this node"),
    ("log_*", LOG),
    ("max_inflight_bytes", "see session.inflight_max"),
    ("memory_limit", "see node.memory_bytes_max"),
    ("notification*", "the state of a bridge is in the metrics"),
    ("packet_buffer_size", ""),
    ("persistence*", "every change is stored in node.data_dir; Mosquitto's data is not imported"),
    ("pid_file", ""),
    ("psk_file", "there is no TLS-PSK: use certificates"),
    ("queue_qos0_messages", "QoS 0 is never queued for an offline client"),
    ("restart_timeout", ""),
    ("retain_expiry_interval", ""),
    ("retained_persistence", STORE),
    ("retry_interval", ""),
    ("round_robin", ""),
    ("set_tcp_nodelay", "TCP_NODELAY is always set"),
    ("start_type", BRIDGE),
    ("store_clean_interval", ""),
    ("threshold", BRIDGE),
    ("try_private", ""),
    ("upgrade_outgoing_qos", ""),
    ("user", "the node runs as the user that starts it"),
    ("websockets_headers_size", ""),
    ("websockets_log_level", LOG),
];

/// What to use in place of a protection.
const ADVICE: &[(&str, &str)] = &[
    ("auth_*", PLUGINS),
    ("bind_interface", "give the interface's address in the listener line"),
    ("bridge_identity", "there is no TLS-PSK: use certificates"),
    ("bridge_psk", "there is no TLS-PSK: use certificates"),
    ("clientid_prefixes", "see listeners.client_id"),
    ("enable_proxy_protocol", "see listeners.proxy_protocol"),
    ("global_max_*", "see listeners.connections_max"),
    ("global_plugin", PLUGINS),
    ("include_dir", "the directory cannot be read, or has over 1,000 files"),
    ("plugin*", PLUGINS),
    ("tls_engine*", "a private key must be in a file"),
];

/// Reports a line that nothing has taken.
pub(super) fn leave_out(line: &Line, report: &mut Report) {
    let find = |table: &'static [(&str, &str)]| {
        let names = |name: &str| match name.strip_suffix('*') {
            Some(start) => line.key.starts_with(start),
            None => line.key == name,
        };
        table.iter().find(|(name, _)| names(name)).map(|(_, advice)| *advice)
    };
    match (find(HARMLESS), find(ADVICE)) {
        (Some(advice), _) => report.left_out(line, advice),
        (None, advice) => report.refuse(line, advice.unwrap_or("it has no counterpart")),
    }
}
