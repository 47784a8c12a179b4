//! Checks a script when its proxy is deployed, so that syntax errors and unsupported features fail
//! the deployment instead of requests.

use crate::error::InvalidScript;
use crate::program::ScriptFile;
use crate::realm;
use crate::survey::{self, ScriptSurvey};

/// The maximum size of a script file. Each run parses the file again.
const MAX_FILE_BYTES: usize = 4 << 20;

impl ScriptFile {
    /// Compiles the text without running it, and adds what it may use to `survey`. Faults show
    /// `name`.
    ///
    /// # Errors
    ///
    /// The text is too long, has a syntax error, or uses E4X or Java. The error names the line.
    pub fn new(name: &str, text: &str, survey: &mut ScriptSurvey) -> Result<Self, InvalidScript> {
        if text.len() > MAX_FILE_BYTES {
            return Err(InvalidScript::TooLarge {
                name: name.to_owned(),
                max_bytes: MAX_FILE_BYTES,
            });
        }

        let file = Self {
            name: name.to_owned(),
            text: without_strict_mode(text.trim_start_matches('\u{feff}')),
        };
        let tokens = survey::tokenize(&file.text);
        if let Some((line, feature)) = survey::find_unsupported_feature(&tokens) {
            return Err(InvalidScript::UnsupportedFeature {
                name: name.to_owned(),
                line,
                feature,
            });
        }

        realm::check_syntax(&file.name, &file.text)?;
        survey.add(&tokens);
        Ok(file)
    }
}

/// Disables `"use strict"` directives.
///
/// Apigee's engine ignores them: `this` is the global object, and an assignment
/// declares a variable. With an escape, the literal has the same value, but is not a directive
/// (ECMA-262, section 11.2.1).
fn without_strict_mode(text: &str) -> String {
    text.replace(r#""use strict""#, r#""use\x20strict""#)
        .replace("'use strict'", r"'use\x20strict'")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_of(text: &str) -> String {
        ScriptFile::new("a.js", text, &mut ScriptSurvey::default())
            .err()
            .map(|error| error.to_string())
            .unwrap_or_default()
    }

    #[test]
    fn a_script_is_compiled_and_does_not_run() {
        for text in [
            "for (;;) {}",
            "\u{feff}with (Math) { x = 010 } // no line break at the end",
            "throw new Error('java.util.Date'); /* new XML(a) */ var java = { version: /\"/, \
             xml: a.java.util };",
            "var a = b ? c : d, e = new XMLNode(), f = x < y, each = [1].map(each => each);",
        ] {
            assert_eq!(error_of(text), "", "{text}");
        }
    }

    #[test]
    fn what_cannot_run_is_refused_by_name() {
        for (text, wanted) in [
            ("var a = 1;\nvar b = ;", "SyntaxError"),
            ("var a = 1;\nvar b = ;", "(a.js:2)"),
            (
                "\n\nvar a = response.content.asXML;",
                "a.js, line 3: asXML is E4X",
            ),
            ("var a = new XML(text);", "XML is E4X"),
            ("var a = <b>c</b>;", "an XML literal is E4X"),
            ("a.b.@c", "@ is E4X"),
            ("for each (var a in b) {}", "for each is E4X"),
            ("var a = new java.util.Date();", "java.util is Java"),
            ("importPackage(Packages.a);", "importPackage is Java"),
        ] {
            assert!(
                error_of(text).contains(wanted),
                "{text}: {}",
                error_of(text)
            );
        }
        assert!(!error_of(&"(".repeat(100_000)).is_empty());
    }
}
