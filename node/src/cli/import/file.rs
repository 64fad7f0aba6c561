//! Reads the lines of a `mosquitto.conf`, and of the directories that it includes.

use std::path::{Path, PathBuf};

use verge_runtime::files;

/// Most files of one `include_dir`.
const INCLUDED_MAX: usize = 1_000;

/// One option.
#[derive(Debug, Clone)]
pub(super) struct Line {
    /// `FILE:LINE`
    place: String,
    /// The included file that it is in, if any. Each begins outside all listeners and bridges.
    pub(super) included: Option<usize>,
    pub(super) key: String,
    pub(super) value: String,
}

impl Line {
    /// A remark about this line. It leaves out the value, which may be a password.
    pub(super) fn remark(&self, text: &str) -> String {
        format!("{}: {}: {text}", self.place, self.key).replace(char::is_control, "?")
    }

    pub(super) fn flag(&self) -> Result<bool, String> {
        match self.word().to_ascii_lowercase().as_str() {
            "true" | "1" => Ok(true),
            "false" | "0" => Ok(false),
            _ => Err(self.remark("expected true or false")),
        }
    }

    pub(super) fn number(&self) -> Result<i64, String> {
        self.word().parse().map_err(|_| self.remark("expected a number"))
    }

    pub(super) fn port(&self) -> Result<u16, String> {
        u16::try_from(self.number()?).map_err(|_| self.remark("expected a port"))
    }

    /// The first word. Mosquitto ignores what follows a flag or a number.
    pub(super) fn word(&self) -> &str {
        self.value.split_whitespace().next().unwrap_or_default()
    }
}

/// The options in the order in which Mosquitto applies them.
pub(super) fn read(path: &Path) -> Result<Vec<Line>, String> {
    let mut all = Vec::new();
    for line in parse(path, &files::read("file", path)?) {
        if line.key != "include_dir" {
            all.push(line);
            continue;
        }
        match included(Path::new(&line.value)) {
            Ok(paths) => {
                for path in paths {
                    let text = files::read("file", &path).map_err(|it| line.remark(&it))?;
                    let included = Some(all.len());
                    // Mosquitto ignores `include_dir` in an included file.
                    let lines =
                        parse(&path, &text).into_iter().filter(|it| it.key != "include_dir");
                    all.extend(lines.map(|line| Line { included, ..line }));
                }
            }
            // The file may have been copied from another machine.
            Err(_) => all.push(line),
        }
    }
    Ok(all)
}

pub(super) fn parse(path: &Path, text: &str) -> Vec<Line> {
    let lines = (1..).zip(text.lines().map(str::trim));
    let options = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    let option = |(number, line): (usize, &str)| {
        let (key, value) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
        Line {
            place: format!("{}:{number}", path.display()),
            included: None,
            key: key.to_owned(),
            value: value.trim().to_owned(),
        }
    };
    options.map(option).collect()
}

fn included(dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(dir)?.filter_map(|entry| Some(entry.ok()?.path()));
    let mut paths: Vec<_> = entries
        .filter(|it| it.extension().is_some_and(|end| end == "conf"))
        .take(INCLUDED_MAX + 1)
        .collect();
    if paths.len() > INCLUDED_MAX {
        return Err(std::io::ErrorKind::InvalidData.into());
    }
    paths.sort_by_key(|path| (path.to_string_lossy().to_lowercase(), path.clone()));
    Ok(paths)
}
