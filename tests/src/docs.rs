//! Finds the headings, links, commands and requests in README.md and in the pages of `deploy/docs`,
//! so that tests can check them against the real program.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use crate::http::{TestRequest, request};

/// A Markdown page of the documentation.
#[derive(Debug, Clone)]
pub struct Page {
    pub path: PathBuf,
    pub text: String,
}

/// An example request from a page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DocumentedRequest {
    pub method: String,
    pub path: String,
    pub body: String,
}

/// Returns the root directory of the repository. The path that Cargo sets at run time takes
/// precedence, because the repository may have moved since the build.
pub fn root() -> &'static Path {
    static ROOT: LazyLock<PathBuf> = LazyLock::new(|| {
        let manifest_dir = std::env::var_os("CARGO_MANIFEST_DIR")
            .unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
        Path::new(&manifest_dir)
            .parent()
            .expect("the workspace holds this crate")
            .to_owned()
    });
    &ROOT
}

pub fn readme() -> Page {
    Page::read(root().join("README.md"))
}

/// Reads the pages of the reference, which are the topics of `callboard help`.
pub fn topics() -> Vec<Page> {
    let directory = root().join("deploy/docs");
    let mut paths: Vec<_> = std::fs::read_dir(directory)
        .expect("read deploy/docs")
        .map(|entry| entry.expect("an entry").path())
        .collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "md"));
    paths.sort();
    paths.into_iter().map(Page::read).collect()
}

impl Page {
    pub fn read(path: PathBuf) -> Self {
        let text = std::fs::read_to_string(&path)
            .unwrap_or_else(|error| panic!("read {}: {error}", path.display()));
        Self { path, text }
    }

    /// The file's name without its extension.
    pub fn name(&self) -> &str {
        self.path
            .file_stem()
            .and_then(|name| name.to_str())
            .expect("a name")
    }

    /// Returns the fenced code blocks in this language.
    pub fn blocks(&self, language: &str) -> Vec<&str> {
        let fence = format!("```{language}\n");
        self.text
            .split(&fence)
            .skip(1)
            .map(|rest| rest.split("\n```").next().unwrap_or(rest))
            .collect()
    }

    /// Returns the text outside the code blocks.
    fn prose(&self) -> String {
        self.text.split("```").step_by(2).collect()
    }

    /// Returns the inline code spans.
    pub fn spans(&self) -> Vec<String> {
        self.prose()
            .split('`')
            .skip(1)
            .step_by(2)
            .map(str::to_owned)
            .collect()
    }

    /// Returns the command lines of the shell blocks, split into words. A line that ends with a
    /// backslash continues on the next one.
    pub fn command_lines(&self) -> Vec<Vec<String>> {
        let blocks = self.blocks("sh").join("\n").replace("\\\n", " ");
        blocks
            .lines()
            .map(split_shell_words)
            .filter(|words| !words.is_empty())
            .collect()
    }

    /// Returns the targets of the page's links.
    pub fn links(&self) -> Vec<String> {
        let prose = self.prose();
        prose
            .split("](")
            .skip(1)
            .filter_map(|rest| rest.split_once(')'))
            .map(|(target, _)| target.to_owned())
            .collect()
    }

    /// Returns the link anchors of the headings: lowercase letters and digits, with `-` for a
    /// space.
    pub fn anchors(&self) -> Vec<String> {
        let prose = self.prose();
        let headings = prose
            .lines()
            .filter(|line| line.starts_with('#'))
            .map(|line| line.trim_start_matches('#').trim());

        let anchor = |heading: &str| -> String {
            let chars = heading
                .chars()
                .filter(|c| c.is_alphanumeric() || " -_".contains(*c));
            chars
                .map(|c| {
                    if c == ' ' {
                        '-'
                    } else {
                        c.to_ascii_lowercase()
                    }
                })
                .collect()
        };

        headings.map(anchor).collect()
    }
}

/// Splits a shell line into words, up to a comment, a pipe or a redirection.
pub fn split_shell_words(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;

    for c in line.chars() {
        match quote {
            Some(open) if c == open => quote = None,
            None if c == '\'' || c == '"' => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            None if c == '#' && word.is_none() => break,
            None if c == '|' || c == '>' => break,
            None if c.is_whitespace() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(c),
        }
    }

    words.extend(word);
    words
}

impl DocumentedRequest {
    /// Parses a `curl` command line. Returns `None` for other programs and unsupported arguments.
    pub fn from_curl(words: &[String]) -> Option<Self> {
        let (program, arguments) = words.split_first()?;
        if program != "curl" {
            return None;
        }

        let mut parsed = Self {
            method: "GET".to_owned(),
            path: String::new(),
            body: String::new(),
        };

        let mut arguments = arguments.iter();
        while let Some(argument) = arguments.next() {
            match argument.as_str() {
                "-X" => parsed.method.clone_from(arguments.next()?),
                "-d" => parsed.body.clone_from(arguments.next()?),
                url => {
                    // The HTTP port of a node, or that of the registry: both give the same
                    // responses.
                    let path = url
                        .strip_prefix("localhost:3500")
                        .or_else(|| url.strip_prefix("localhost:30100"));
                    path?.clone_into(&mut parsed.path);
                }
            }
        }

        (!parsed.path.is_empty()).then_some(parsed)
    }

    pub fn to_request(&self, node: std::net::SocketAddr) -> TestRequest {
        request(node, &self.method, &self.path).body(self.body.clone())
    }
}
