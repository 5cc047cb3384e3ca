//! The settings against the crates that use them: the page that lists them, and bounds that must agree.

use caskade_cluster::net::wire::BODY_BYTES_MAX;
use caskade_config::{Changes, SETTINGS, ServerArgs, Setting, Settings, load};
use clap::{CommandFactory as _, Parser};

#[derive(Parser)]
struct Caskd {
    #[command(flatten)]
    server: ServerArgs,
}

#[test]
fn no_value_is_allowed_that_a_message_cannot_carry() {
    let is_allowed = |bytes: usize| {
        let args = Caskd::parse_from(["caskd", "--max-value-bytes", &bytes.to_string()]);
        load(&args.server, std::iter::empty()).is_ok()
    };
    assert!(is_allowed(64 << 20));
    // A message carries a value together with its key (at most 65,535 bytes) and some fields.
    assert!(!is_allowed(BODY_BYTES_MAX - 128 * 1024 + 1));
}

const PAGE_HEAD: &str = "\
<!-- Rendered by a test: CASKADE_BLESS=1 cargo test -p caskade-node --lib settings_tests -->
# Settings

Give `caskd` a setting as a flag (`--max-clients`), as an environment variable (`CASKADE_MAX_CLIENTS`), or in
its TOML settings file (`max_clients`). A value that the node has saved wins, then the flag, then the
variable, then the file. `caskd config` prints the values in use with their sources, as a settings file.
`caskd check` validates them without starting the node.

Most clusters need only the [common settings](#common-settings), which `caskd -h` shows. You can
[change a *live* setting](operate.md#change-settings) without a restart.

Sizes take the units K, M and G, which are powers of 1024. An *address* is IP:PORT of this machine, such as
`10.0.0.1:7900` or `[::1]:7900`, or localhost:PORT, or a PORT alone for 127.0.0.1.
";

/// Returns the allowed values, without the explanations that the head of the page gives once.
fn allowed(setting: &Setting) -> String {
    match setting.allowed() {
        text if !text.starts_with("IP:PORT") => text.replace("; K, M, G are powers of 1024", ""),
        text if text.ends_with("commas") => "addresses, separated by commas".to_owned(),
        text if text.ends_with("empty") => "an address, or empty".to_owned(),
        _ => "an address".to_owned(),
    }
}

/// Returns the list of settings as a page, in the order of `--help`.
fn page() -> String {
    let (program, mut page, mut last_group) = (Caskd::command(), PAGE_HEAD.to_owned(), None);
    for flag in program.get_arguments() {
        let mut rows = SETTINGS.iter().zip(Settings::default().shown());
        let Some((setting, default)) = rows.find(|(row, _)| flag.get_id() == row.key) else { continue };
        let group = flag.get_help_heading().unwrap();
        if last_group.replace(group) != Some(group) {
            page += &format!("\n## {group}\n");
        }
        let default = default.map_or_else(|| "not set".to_owned(), |value| format!("`{value}`"));
        let in_redis = caskade_frontend::resp::parameter_of(setting.key).filter(|name| *name != setting.key);
        let changes = match (setting.changes(), in_redis) {
            (Changes::Live, Some(name)) => format!(" Live, also as `{name}`."),
            (Changes::Live, None) => " Live.".to_owned(),
            (Changes::AtReload, _) => " Live by SIGHUP.".to_owned(),
            _ => String::new(),
        };
        let text =
            format!("{}\n\nDefault: {default}. Allowed: {}.{changes}", setting.help(), allowed(setting));
        page += &format!("\n### `{}`\n\n{}\n", setting.key, text.replace('<', "&lt;"));
    }
    page
}

#[test]
fn the_page_of_settings_is_what_the_table_has() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/settings.md");
    if std::env::var_os("CASKADE_BLESS").is_some() {
        std::fs::write(path, page()).unwrap();
    }
    assert!(
        std::fs::read_to_string(path).unwrap_or_default() == page(),
        "docs/settings.md is out of date; rewrite it with CASKADE_BLESS=1, and read the diff"
    );
}
