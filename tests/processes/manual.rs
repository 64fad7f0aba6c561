//! The manual: its links and paths resolve, and the commands of the tutorials work as printed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process_group};

use crate::site::{Site, without_settings};
use crate::time::{SOON, millis, now, pause};
use crate::{ports, programs};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// A code span that starts with one of these is a path from the repository's root.
const SOURCE_DIRS: [&str; 7] =
    ["node/", "mesh/", "storage/", "tests/", "deploy/", "docs/", "edge-configs/"];

/// Directories that builds and package managers fill.
const GENERATED_DIRS: [&str; 3] = ["target", "node_modules", "venv"];

/// The ports that the tutorials use.
const TUTORIAL_PORTS: [u16; 16] = [
    1883, 1884, 1885, 8883, 8884, 8885, 8886, 18083, 18084, 18085, 18086, 18087, 7400, 7401, 7402,
    7403,
];

/// The line that the script prints after each block of commands.
const END_OF_BLOCK: &str = "--- end of block ---";

/// A Markdown file, split into prose and fenced code.
struct Page {
    /// Lines outside code blocks, with their numbers.
    prose: Vec<(usize, String)>,
    /// The language and the text of each code block.
    blocks: Vec<(String, String)>,
}

impl Page {
    fn read(path: &Path) -> Self {
        let mut page = Self { prose: Vec::new(), blocks: Vec::new() };
        let mut open: Option<(String, String)> = None;
        for (index, line) in read(path).lines().enumerate() {
            if let Some(language) = line.trim_start().strip_prefix("```") {
                match open.take() {
                    Some(block) => page.blocks.push(block),
                    None => open = Some((language.to_owned(), String::new())),
                }
            } else if let Some((_, text)) = &mut open {
                text.push_str(line);
                text.push('\n');
            } else {
                page.prose.push((index + 1, line.to_owned()));
            }
        }
        assert!(open.is_none(), "{}: a code block is not closed", path.display());
        page
    }

    /// The anchors that GitHub gives the headings.
    fn anchors(&self) -> BTreeSet<String> {
        let mut anchors = BTreeSet::new();
        for (_, line) in self.prose.iter().filter(|(_, line)| line.starts_with('#')) {
            let Some(heading) = line.trim_start_matches('#').strip_prefix(' ') else { continue };
            let mut slug = heading.trim().to_lowercase().replace(' ', "-");
            slug.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
            let mut anchor = slug.clone();
            let mut repeats = 0;
            while !anchors.insert(anchor) {
                repeats += 1;
                anchor = format!("{slug}-{repeats}");
            }
        }
        anchors
    }
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn markdown_files(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).expect("a directory can be listed") {
        let entry = entry.expect("a directory can be listed");
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with('.') || GENERATED_DIRS.contains(&name.as_str()) {
            continue;
        }
        if entry.file_type().expect("an entry has a type").is_dir() {
            files.extend(markdown_files(&entry.path()));
        } else if name.ends_with(".md") {
            files.push(entry.path());
        }
    }
    files
}

/// Whether the target of a relative link in `file` exists, with its anchor.
fn resolves(file: &Path, link: &str) -> bool {
    let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
    let dir = file.parent().expect("a file is in a directory");
    let target = if path.is_empty() { file.to_owned() } else { dir.join(path) };
    if anchor.is_empty() {
        return target.exists();
    }
    target.is_file() && Page::read(&target).anchors().contains(anchor)
}

#[test]
fn links_anchors_and_repository_paths_resolve() {
    let root = Path::new(ROOT);
    let (mut links, mut paths) = (0, 0);
    let mut broken = Vec::new();
    for file in markdown_files(root) {
        for (number, line) in Page::read(&file).prose {
            // Every second piece between backticks is a code span.
            let text: String = line.split('`').step_by(2).collect();
            let targets = text.split("](").skip(1).filter_map(|rest| rest.split([')', ' ']).next());
            for link in targets.filter(|link| !link.contains(':')) {
                links += 1;
                if !resolves(&file, link) {
                    broken.push(format!("{}:{number}: link {link}", file.display()));
                }
            }
            let spans = line.split('`').skip(1).step_by(2);
            for path in spans.filter_map(|span| span.split(' ').next()) {
                if SOURCE_DIRS.iter().any(|dir| path.starts_with(*dir)) {
                    paths += 1;
                    if !root.join(path).exists() {
                        broken.push(format!("{}:{number}: path {path}", file.display()));
                    }
                }
            }
        }
    }
    assert!(links > 0 && paths > 0, "found {links} links and {paths} paths");
    assert!(broken.is_empty(), "these do not exist:\n{}", broken.join("\n"));
}

/// Spells out the default addresses that a command relies on, so that their ports can be replaced.
fn with_addresses(line: &str) -> String {
    let defaults = [
        ("verge run ", "--listen tcp://127.0.0.1:1883", ["--listen ", "--config "].as_slice()),
        ("verge run ", "--admin 127.0.0.1:18083", ["--admin "].as_slice()),
        ("verge ctl ", "--admin 127.0.0.1:18083", ["--admin "].as_slice()),
        ("verge pub ", "--url tcp://127.0.0.1:1883", ["--url "].as_slice()),
        ("verge sub ", "--url tcp://127.0.0.1:1883", ["--url "].as_slice()),
    ];
    let mut line = line.to_owned();
    for (command, option, unless) in defaults {
        if !unless.iter().any(|given| line.contains(*given)) {
            line = line.replace(command, &format!("{command}{option} "));
        }
    }
    line
}

/// Replaces every number from 1024 by its free port, and `$((PORT + n))` by a look-up in `FREE`.
fn with_ports(line: &str, free: &BTreeMap<u16, u16>) -> String {
    let mut replaced = String::new();
    for piece in line.split_inclusive(|c: char| !c.is_ascii_digit()) {
        let rest = piece.trim_start_matches(|c: char| c.is_ascii_digit());
        let number = piece[..piece.len() - rest.len()].parse::<u16>().ok();
        let piece = match number.filter(|number| *number >= 1024) {
            Some(_) if replaced.ends_with("$((") => format!("FREE[{piece}"),
            Some(port) => {
                let port = free.get(&port).unwrap_or_else(|| panic!("unknown port in: {line}"));
                format!("{port}{rest}")
            }
            None => piece.to_owned(),
        };
        replaced.push_str(&piece);
    }
    replaced.replace(" + n))", " + n]))")
}

/// The page's `sh` blocks as one script that uses free ports and leaves no process behind.
fn script_of(page: &Page, spelled_out: fn(&str) -> String) -> String {
    let free = BTreeMap::from(TUTORIAL_PORTS.map(|port| (port, ports::free().port())));
    let mut lines = vec!["trap 'kill -KILL $(jobs -p) 2>/dev/null || true; wait' EXIT".to_owned()];
    lines.extend(free.iter().map(|(port, instead)| format!("FREE[{port}]={instead}")));
    for (_, block) in page.blocks.iter().filter(|(language, _)| language == "sh") {
        let commands = block.replace("\\\n", "");
        lines.extend(commands.lines().map(|line| with_ports(&spelled_out(line), &free)));
        lines.push(format!("echo '{END_OF_BLOCK}'"));
    }
    lines.join("\n")
}

/// Runs a script in an empty directory and returns its standard output. It must succeed.
fn run_script(site: &Site, script: &str) -> String {
    let (dir, stdout, stderr) = (site.path("tutorial"), site.path("stdout"), site.path("stderr"));
    fs::create_dir(&dir).expect("a directory can be made");
    let built = programs::verge_cloud().with_file_name("");
    let built = built.canonicalize().expect("the programs' directory exists");
    let path = format!("{}:{}", built.display(), std::env::var("PATH").unwrap_or_default());
    let mut bash = programs::installed("bash");
    without_settings(&mut bash);
    bash.args(["-e", "-x", "-c", script]).current_dir(&dir).process_group(0);
    bash.env("HOME", site.home()).env("PATH", path).stdin(Stdio::null());
    bash.stdout(File::create(&stdout).expect("a file can be made"));
    bash.stderr(File::create(&stderr).expect("a file can be made"));

    let mut shell = bash.spawn().expect("bash can be started");
    let deadline = now() + SOON * 2;
    while shell.try_wait().expect("a child can be waited for").is_none() {
        if now() > deadline {
            kill_process_group(Pid::from_child(&shell), Signal::KILL).expect("the group exists");
            break;
        }
        pause(millis(25));
    }
    let status = shell.wait().expect("a child can be waited for");
    assert!(status.success(), "{status}\n{}\n{}\n{}", read(&stdout), read(&stderr), logs(&dir));
    read(&stdout)
}

fn logs(dir: &Path) -> String {
    let files = fs::read_dir(dir).expect("a directory can be listed").flatten();
    let logs =
        files.map(|file| file.path()).filter(|path| path.extension() == Some("log".as_ref()));
    logs.map(|path| format!("{}:\n{}", path.display(), read(&path))).collect::<Vec<_>>().join("\n")
}

/// Runs the commands of a page, checks their output, and returns how many outputs it shows.
fn follow(path: &str, spelled_out: fn(&str) -> String) -> usize {
    let site = Site::new();
    let page = Page::read(&Path::new(ROOT).join(path));
    let output = run_script(&site, &script_of(&page, spelled_out));

    // A `text` block shows the output of the `sh` block before it.
    let mut outputs = output.split(END_OF_BLOCK);
    let (mut printed, mut compared) = ("", 0);
    for (language, text) in &page.blocks {
        if language == "sh" {
            printed = outputs.next().expect("every block has run");
        } else if language == "text" {
            let shown = text.trim();
            assert!(printed.trim().ends_with(shown), "expected:\n{shown}\nprinted:{printed}");
            compared += 1;
        }
    }
    compared
}

#[test]
fn the_getting_started_commands_print_what_the_page_shows() {
    let compared = follow("docs/start/getting-started.md", with_addresses);
    assert!(compared >= 4, "the page shows only {compared} outputs");
}

#[test]
fn the_secured_mesh_commands_print_what_the_page_shows() {
    // This page names every address.
    let compared = follow("docs/start/secure-mesh.md", str::to_owned);
    assert!(compared >= 3, "the page shows only {compared} outputs");
}
