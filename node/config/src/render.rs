//! The output of `caskd config`: a settings file with the source of each value, or JSON.

use serde_json::json;

use super::table::{SETTINGS, Settings};

/// Returns a settings file that yields the same settings, each line with its source: `key = value  # source`.
/// A secret that is set is only a comment.
pub fn render(settings: &Settings) -> String {
    let lines: Vec<String> = SETTINGS
        .iter()
        .zip(settings.shown())
        .zip(settings.secrets())
        .map(|((setting, value), secret)| match value {
            Some(value) => format!("{} = {value}", setting.key),
            None if secret.is_some() => format!("# {} is set, and not shown", setting.key),
            None => format!("# {} is not set", setting.key),
        })
        .collect();
    // Lines over 48 characters do not count, so that a long list of peers does not push the comments off the
    // screen.
    let width = lines.iter().map(String::len).filter(|len| *len <= 48).max().unwrap_or(0);
    lines.iter().zip(&settings.sources).map(|(line, source)| format!("{line:width$}  # {source}\n")).collect()
}

/// Returns one JSON object: `{"key": {"value": ..., "source": "..."}}`. A value that is not set is null.
/// A secret that is set is null too, and has `"hidden": true`.
pub fn render_json(settings: &Settings) -> serde_json::Value {
    SETTINGS
        .iter()
        .zip(settings.shown())
        .zip(&settings.sources)
        .zip(settings.secrets())
        .map(|(((setting, value), source), secret)| {
            let source = source.to_string();
            let shown = match secret {
                Some(_) => json!({ "value": null, "hidden": true, "source": source }),
                None => json!({ "value": value, "source": source }),
            };
            (setting.key.to_owned(), shown)
        })
        .collect::<serde_json::Map<_, _>>()
        .into()
}

/// Returns the keys of the settings that differ.
pub fn changed(before: &Settings, after: &Settings) -> Vec<&'static str> {
    let [before, after] = [before, after].map(|of| of.shown().into_iter().zip(of.secrets()));
    let changed = SETTINGS.iter().zip(before.zip(after)).filter(|(_, (before, after))| before != after);
    changed.map(|(setting, _)| setting.key).collect()
}

/// Returns key and value, as plain text, of every setting that is set.
pub fn pairs(settings: &Settings) -> Vec<(String, String)> {
    let text = |value| match value {
        toml::Value::String(text) => text,
        other => other.to_string(),
    };
    let rows = SETTINGS.iter().zip(settings.shown());
    rows.filter_map(|(setting, value)| Some((setting.key.to_owned(), text(value?)))).collect()
}
