//! Reads the `.env` file of a Compose project, and the `env_file`s of its services.
//!
//! Source: the Compose Specification, "Env_file format".

use std::io::ErrorKind;
use std::path::Path;
use std::sync::LazyLock;

use anyhow::{Context, anyhow};
use callboard_util::text;
use dotenv::{EnvLoader, EnvSequence};
use regex::bytes::{Captures, Regex};

use super::syntax::ComposeVariables;

/// A statement with its comment. Compose allows more than the library does: `NAME: value`, a name
/// alone, and comments in any encoding.
static STATEMENT: LazyLock<Regex> = LazyLock::new(|| {
    let quoted = r#""(?:[^"\\]|\\(?s:.))*"|'(?:[^'\\]|\\(?s:.))*'"#;
    let assignment =
        format!(r"(?<name>[\w.-]+)[ \t]*[=:][ \t]*(?<value>{quoted}|.*?)(?:[ \t]+#.*)?");
    let start = r"^(?:\xEF\xBB\xBF)?[ \t]*(?:export[ \t]+)?";
    Regex::new(&format!(
        r"(?mR-u){start}(?:{assignment}|#[^\r\n\x00]*|[\w.\[\]-]+)[ \t]*$"
    ))
    .expect("a valid expression")
});

/// Returns the variables of a file, whose values may refer to the `known` ones. A missing file has
/// none. The file cannot change those that are `fixed`.
pub fn read(
    path: &Path,
    known: &ComposeVariables,
    fixed: &ComposeVariables,
) -> anyhow::Result<ComposeVariables> {
    let variables = match std::fs::read(path) {
        Ok(bytes) => parse(&bytes, known, fixed),
        // Python's virtual environments are often called `.env`.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::IsADirectory) => {
            Ok(ComposeVariables::new())
        }
        Err(error) => Err(error.into()),
    };
    variables.with_context(|| format!("read {}", path.display()))
}

fn parse(
    bytes: &[u8],
    known: &ComposeVariables,
    fixed: &ComposeVariables,
) -> anyhow::Result<ComposeVariables> {
    let bytes = STATEMENT.replace_all(bytes, |statement: &Captures<'_>| {
        let name = statement.name("name").map(|name| name.as_bytes());
        match name.filter(|name| !fixed.contains_key(&name.escape_ascii().to_string())) {
            Some(name) => [name, b"=", &statement["value"]].concat(),
            // The line breaks stay, for the numbers in errors.
            None => statement[0]
                .iter()
                .copied()
                .filter(|byte| *byte == b'\n')
                .collect(),
        }
    });
    let text = text::decode(&bytes)?;

    let loader = EnvLoader::with_reader(text.as_bytes())
        .sequence(EnvSequence::InputOnly)
        .substitution(true)
        .substitutions(known.clone());
    match loader.load() {
        Ok(variables) => Ok(variables.into_iter().collect()),
        // The library's text quotes the line, which may have a secret.
        Err(dotenv::Error::Parse(error, _)) => {
            Err(anyhow!("line {}: {}", error.line(), error.kind()))
        }
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The values are those of Docker Compose 5.5.
    #[test]
    fn a_file_has_the_values_that_compose_reads() {
        let known = ComposeVariables::from([("SHELL_ID".to_owned(), "7".to_owned())]);
        let files: [(&[u8], &str); 10] = [
            (b"SHELL_ID=8\nID=shop-$SHELL_ID", "shop-7"),
            (b"export INHERITED\nID='a # b' # Caf\xe9", "a # b"),
            (b"ID=first\nID=last", "last"),
            (b"# Caf\xe9\r\nID=shop\r\n", "shop"),
            (b"\xef\xbb\xbfID: shop # the app", "shop"),
            (b"INHERITED\nexport ID = http://a:1", "http://a:1"),
            (b"A=a\nID=\"${A}-$SHELL_ID #b\"", "a-7 #b"),
            (b"ID='$SHELL_ID'", "$SHELL_ID"),
            (b"ID=${UNSET:-it's me}", "it's me"),
            (
                b"ID=\"a\nhost: b\nword\n# end\"\n",
                "a\nhost: b\nword\n# end",
            ),
        ];
        for (file, id) in files {
            assert_eq!(parse(file, &known, &known).unwrap()["ID"], id);
        }
    }

    #[test]
    fn an_error_names_the_line_but_not_its_secret() {
        let none = ComposeVariables::new();
        let error = |file: &[u8]| parse(file, &none, &none).unwrap_err().to_string();
        assert!(error(b"# a\nNAME=Caf\xe9").starts_with("line 2 is not valid UTF-8"));

        let unclosed = error(b"# a\nTOKEN=\"s3cret");
        assert!(
            unclosed.starts_with("line 2") && !unclosed.contains("s3cret"),
            "{unclosed}"
        );
    }
}
