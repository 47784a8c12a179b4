//! Patterns that take variables out of a text: `/pets/{id}`, `Bearer {token}`. Apigee uses them in
//! `ExtractVariables`, in `MatchesPath` conditions and in the resources of API products.

use crate::variable::VariableId;

#[derive(Debug, Clone, PartialEq, Eq)]
enum PatternPart {
    Text(String),
    Capture(VariableId),
    /// `*`
    Any,
}

/// A part of a path between two slashes.
#[derive(Debug, Clone, PartialEq, Eq)]
enum PathSegment {
    One(Vec<PatternPart>),
    /// `**`: one or more segments.
    Many,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum PatternShape {
    Text(Vec<PatternPart>),
    Path(Vec<PathSegment>),
}

/// A pattern for a path, which is compared segment by segment, or for any other text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TextPattern {
    shape: PatternShape,
    ignores_case: bool,
}

/// Variables with their values.
type Captures = Vec<(VariableId, String)>;

impl TextPattern {
    /// Compiles a pattern. `variable` resolves each name in braces. `%` escapes the next character.
    ///
    /// # Errors
    ///
    /// A name in braces is empty or contains `{`. A missing `}` at the end is tolerated.
    pub fn parse(
        text: &str,
        is_path: bool,
        ignores_case: bool,
        mut variable: impl FnMut(&str) -> VariableId,
    ) -> Result<Self, String> {
        let shape = if is_path {
            let segments = text.split('/').map(|segment| match segment {
                "**" => Ok(PathSegment::Many),
                segment => parse_parts(segment, &mut variable).map(PathSegment::One),
            });
            PatternShape::Path(segments.collect::<Result<_, _>>()?)
        } else {
            PatternShape::Text(parse_parts(text, &mut variable)?)
        };

        Ok(Self {
            shape,
            ignores_case,
        })
    }

    pub fn has_capture(&self) -> bool {
        let captures = |parts: &Vec<PatternPart>| {
            parts
                .iter()
                .any(|part| matches!(part, PatternPart::Capture(_)))
        };
        match &self.shape {
            PatternShape::Text(parts) => captures(parts),
            PatternShape::Path(segments) => segments
                .iter()
                .any(|segment| matches!(segment, PathSegment::One(parts) if captures(parts))),
        }
    }

    /// The number of path segments. Of several patterns that match, the one with most segments is
    /// used.
    pub fn segment_count(&self) -> usize {
        match &self.shape {
            PatternShape::Text(_) => 0,
            PatternShape::Path(segments) => segments.len(),
        }
    }

    /// Returns the captured variables if the whole text matches.
    pub fn captures(&self, text: &str) -> Option<Captures> {
        match &self.shape {
            PatternShape::Text(parts) => self.match_parts(parts, text, 0),
            PatternShape::Path(segments) => {
                // An empty path is treated as `/`.
                let path_segments: Vec<&str> = if text.is_empty() {
                    vec!["", ""]
                } else {
                    text.split('/').collect()
                };
                self.match_path(segments, &path_segments)
            }
        }
    }

    /// Matches like a server that ignores the case and the trailing slash of a path.
    pub fn loose_captures(&self, path: &str) -> Option<Captures> {
        let loose = Self {
            ignores_case: true,
            ..self.clone()
        };

        let bare = path.trim_end_matches('/');
        let names_slash = matches!(
            &self.shape,
            PatternShape::Path(segments) if segments.last() == Some(&PathSegment::One(Vec::new()))
        );
        let other = if names_slash {
            &format!("{bare}/")
        } else {
            bare
        };
        loose.captures(path).or_else(|| loose.captures(other))
    }

    /// Compares the segments from left to right. After a mismatch, the last `**` takes one more
    /// segment.
    fn match_path(&self, segments: &[PathSegment], path_segments: &[&str]) -> Option<Captures> {
        let mut pattern_index = 0;
        let mut path_index = 0;
        let mut found = Captures::new();
        // Where to resume after a mismatch: positions in pattern and path, and how many variables
        // to keep.
        let mut retry: Option<(usize, usize, usize)> = None;

        while path_index < path_segments.len() || pattern_index < segments.len() {
            let matched = match segments.get(pattern_index) {
                Some(PathSegment::Many) if path_index < path_segments.len() => {
                    retry = Some((pattern_index + 1, path_index + 1, found.len()));
                    Some(Captures::new())
                }
                Some(PathSegment::One(parts)) if path_index < path_segments.len() => {
                    // A segment that is only `*` may be empty.
                    let may_be_empty = matches!(parts[..], [] | [PatternPart::Any]);
                    let min_len = if may_be_empty { 0 } else { 1 };
                    self.match_parts(parts, path_segments[path_index], min_len)
                }
                Some(PathSegment::Many | PathSegment::One(_)) | None => None,
            };

            match matched {
                Some(matched) => {
                    found.extend(matched);
                    (pattern_index, path_index) = (pattern_index + 1, path_index + 1);
                }
                None => {
                    let (after_wildcard, from, capture_count) =
                        retry.filter(|(_, from, _)| *from < path_segments.len())?;
                    found.truncate(capture_count);
                    (pattern_index, path_index) = (after_wildcard, from + 1);
                    retry = Some((after_wildcard, from + 1, capture_count));
                }
            }
        }
        Some(found)
    }

    /// Matches `text` against `parts`. Each part but the last takes as little text as possible.
    /// `min_len` is the minimum length for `*`.
    fn match_parts(&self, parts: &[PatternPart], text: &str, min_len: usize) -> Option<Captures> {
        let (mut found, mut remaining) = (Captures::new(), text);
        for (index, part) in parts.iter().enumerate() {
            let (min_len, variable) = match part {
                PatternPart::Text(literal) => {
                    remaining = self.strip_literal(remaining, literal)?;
                    continue;
                }
                PatternPart::Capture(variable) => (1, Some(*variable)),
                PatternPart::Any => (min_len, None),
            };
            let end = self.wildcard_end(&parts[index + 1..], remaining, min_len)?;
            if let Some(variable) = variable {
                found.push((variable, remaining[..end].to_owned()));
            }
            remaining = &remaining[end..];
        }

        remaining.is_empty().then_some(found)
    }

    /// Finds where the text of a `*` or a variable ends: before the next plain text, or at the end.
    fn wildcard_end(&self, rest: &[PatternPart], text: &str, min_len: usize) -> Option<usize> {
        let end = match rest {
            // The last plain text must be at the end.
            [PatternPart::Text(literal)] => text.len().checked_sub(literal.len())?,
            [PatternPart::Text(literal), ..] => (min_len..=text.len())
                .filter(|end| text.is_char_boundary(*end))
                .find(|end| self.strip_literal(&text[*end..], literal).is_some())?,
            [PatternPart::Capture(_) | PatternPart::Any, ..] | [] => text.len(),
        };
        (end >= min_len && text.is_char_boundary(end)).then_some(end)
    }

    fn strip_literal<'a>(&self, text: &'a str, literal: &str) -> Option<&'a str> {
        if !self.ignores_case {
            return text.strip_prefix(literal);
        }
        let begin = text.get(..literal.len())?;
        begin
            .eq_ignore_ascii_case(literal)
            .then(|| &text[literal.len()..])
    }
}

fn parse_parts(
    text: &str,
    variable: &mut impl FnMut(&str) -> VariableId,
) -> Result<Vec<PatternPart>, String> {
    let (mut parts, mut literal) = (Vec::new(), String::new());
    let mut letters = text.chars().peekable();
    let flush_literal = |literal: &mut String, parts: &mut Vec<PatternPart>| {
        if !literal.is_empty() {
            parts.push(PatternPart::Text(std::mem::take(literal)));
        }
    };

    while let Some(letter) = letters.next() {
        match letter {
            '%' => literal.extend(letters.next()),
            '*' => {
                flush_literal(&mut literal, &mut parts);
                while letters.next_if_eq(&'*').is_some() {}
                parts.push(PatternPart::Any);
            }
            '{' => {
                flush_literal(&mut literal, &mut parts);
                let name: String = letters
                    .by_ref()
                    .take_while(|letter| *letter != '}')
                    .collect();
                if name.trim().is_empty() || name.contains('{') {
                    return Err(format!("{text}: write {{name}}"));
                }
                parts.push(PatternPart::Capture(variable(name.trim())));
            }
            letter => literal.push(letter),
        }
    }

    flush_literal(&mut literal, &mut parts);
    Ok(parts)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::variable::VariableNames;

    fn find(pattern: &str, is_path: bool, text: &str) -> Option<Vec<String>> {
        let mut names = VariableNames::default();
        let pattern = TextPattern::parse(pattern, is_path, false, |name| names.id(name)).unwrap();
        let found = pattern.captures(text)?;
        Some(
            found
                .into_iter()
                .map(|(variable, value)| format!("{}={value}", names.name(variable)))
                .collect(),
        )
    }

    #[test]
    fn paths_match_segment_by_segment() {
        assert_eq!(find("/a/{x}", true, "/a/1/2"), None);
        assert_eq!(find("/a/{x}/{y}", true, "/a/1/2").unwrap(), ["x=1", "y=2"]);
        assert_eq!(find("/a/**", true, "/a/1/2").unwrap(), Vec::<String>::new());
        assert_eq!(
            find("/a/*/c", true, "/a/b/c").unwrap(),
            Vec::<String>::new()
        );
        assert_eq!(find("/a/**/{z}", true, "/a/1/2").unwrap(), ["z=2"]);
        assert_eq!(find("/a/**/{z}", true, "/a/1/2/3").unwrap(), ["z=3"]);
        assert_eq!(
            find("/**/b/{y}/**/c", true, "/b/b/1/2/3/c").unwrap(),
            ["y=1"]
        );
        assert_eq!(find("/a/**", true, "/a"), None);
        assert_eq!(
            find("/a/*.txt", true, "/a/b.txt").unwrap(),
            Vec::<String>::new()
        );
        assert_eq!(find("/a/{x}", true, "/a/"), None);
        assert_eq!(find("/", true, "").unwrap(), Vec::<String>::new());
    }

    #[test]
    fn other_texts_match_as_a_whole() {
        assert_eq!(
            find("Bearer {token}", false, "Bearer a b/c").unwrap(),
            ["token=a b/c"]
        );
        assert_eq!(
            find("{user}@{host}.com", false, "me@a.b.com").unwrap(),
            ["user=me", "host=a.b"]
        );
        assert_eq!(find("%{x%}{y}", false, "{x}1").unwrap(), ["y=1"]);
        assert_eq!(find("a{x}", false, "b1"), None);
        assert_eq!(find("ü{x}ü", false, "üäü").unwrap(), ["x=ä"]);
    }
}
