//! Patterns that take variables out of a text: `/pets/{id}`, `Bearer {token}`.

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

/// A pattern for a path, which is compared segment by segment, or for another text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TextPattern {
    shape: PatternShape,
    ignores_case: bool,
}

/// Variables with their values.
type Captures = Vec<(VariableId, String)>;

impl TextPattern {
    /// `variable`: the variable of a name in braces. `%` escapes the next character.
    ///
    /// # Errors
    ///
    /// A brace does not end, or has no name.
    pub fn parse(
        text: &str,
        is_path: bool,
        ignores_case: bool,
        mut variable: impl FnMut(&str) -> VariableId,
    ) -> Result<Self, String> {
        let shape = if is_path {
            let segments = text.split('/').map(|segment| match segment {
                "**" => Ok(PathSegment::Many),
                segment => parts_of(segment, &mut variable).map(PathSegment::One),
            });
            PatternShape::Path(segments.collect::<Result<_, _>>()?)
        } else {
            PatternShape::Text(parts_of(text, &mut variable)?)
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
    pub fn segments(&self) -> usize {
        match &self.shape {
            PatternShape::Text(_) => 0,
            PatternShape::Path(segments) => segments.len(),
        }
    }

    /// The variables, if the whole text matches.
    pub fn captures(&self, text: &str) -> Option<Captures> {
        match &self.shape {
            PatternShape::Text(parts) => self.captures_of(parts, text, 0),
            PatternShape::Path(segments) => {
                // An empty path is treated as `/`.
                let given: Vec<&str> = if text.is_empty() {
                    vec!["", ""]
                } else {
                    text.split('/').collect()
                };
                self.captures_of_path(segments, &given)
            }
        }
    }

    /// The variables for a server that ignores the case of a path, and its final slash.
    pub fn loose_captures(&self, path: &str) -> Option<Captures> {
        let loose = Self {
            ignores_case: true,
            ..self.clone()
        };
        let bare = path.trim_end_matches('/');
        let names_slash = matches!(&self.shape, PatternShape::Path(all) if all.last() == Some(&PathSegment::One(Vec::new())));
        let other = if names_slash {
            &format!("{bare}/")
        } else {
            bare
        };
        loose.captures(path).or_else(|| loose.captures(other))
    }

    /// Compares the segments from left to right. After a mismatch, the last `**` takes one more
    /// segment.
    fn captures_of_path(&self, segments: &[PathSegment], given: &[&str]) -> Option<Captures> {
        let (mut at, mut next, mut found) = (0, 0, Captures::new());
        // Where to go on after a mismatch: positions in pattern and path, and how many variables to
        // keep.
        let mut retry: Option<(usize, usize, usize)> = None;
        while next < given.len() || at < segments.len() {
            let taken = match segments.get(at) {
                Some(PathSegment::Many) if next < given.len() => {
                    retry = Some((at + 1, next + 1, found.len()));
                    Some(Captures::new())
                }
                Some(PathSegment::One(parts)) if next < given.len() => {
                    // A segment that is only `*` may be empty.
                    let shortest = usize::from(!matches!(parts[..], [] | [PatternPart::Any]));
                    self.captures_of(parts, given[next], shortest)
                }
                Some(PathSegment::Many | PathSegment::One(_)) | None => None,
            };
            match taken {
                Some(taken) => {
                    found.extend(taken);
                    (at, next) = (at + 1, next + 1);
                }
                None => {
                    let (behind, from, kept) = retry.filter(|(_, from, _)| *from < given.len())?;
                    found.truncate(kept);
                    (at, next) = (behind, from + 1);
                    retry = Some((behind, from + 1, kept));
                }
            }
        }
        Some(found)
    }

    /// Each part takes as little text as possible, except the last one. `shortest`: the minimum for
    /// `*`.
    fn captures_of(&self, parts: &[PatternPart], text: &str, shortest: usize) -> Option<Captures> {
        let (mut found, mut left) = (Captures::new(), text);
        for (at, part) in parts.iter().enumerate() {
            let (shortest, variable) = match part {
                PatternPart::Text(plain) => {
                    left = self.strip(left, plain)?;
                    continue;
                }
                PatternPart::Capture(variable) => (1, Some(*variable)),
                PatternPart::Any => (shortest, None),
            };
            let end = self.end_of(&parts[at + 1..], left, shortest)?;
            found.extend(variable.map(|variable| (variable, left[..end].to_owned())));
            left = &left[end..];
        }
        left.is_empty().then_some(found)
    }

    /// Where the text of a `*` or a variable ends: before the next plain text, or at the end.
    fn end_of(&self, rest: &[PatternPart], text: &str, shortest: usize) -> Option<usize> {
        let end = match rest {
            // The last plain text must be at the end.
            [PatternPart::Text(plain)] => text.len().checked_sub(plain.len())?,
            [PatternPart::Text(plain), ..] => {
                let ends = (shortest..=text.len()).filter(|end| text.is_char_boundary(*end));
                ends.into_iter()
                    .find(|end| self.strip(&text[*end..], plain).is_some())?
            }
            [PatternPart::Capture(_) | PatternPart::Any, ..] | [] => text.len(),
        };
        (end >= shortest && text.is_char_boundary(end)).then_some(end)
    }

    fn strip<'a>(&self, text: &'a str, plain: &str) -> Option<&'a str> {
        if !self.ignores_case {
            return text.strip_prefix(plain);
        }
        let begin = text.get(..plain.len())?;
        begin
            .eq_ignore_ascii_case(plain)
            .then(|| &text[plain.len()..])
    }
}

fn parts_of(
    text: &str,
    variable: &mut impl FnMut(&str) -> VariableId,
) -> Result<Vec<PatternPart>, String> {
    let (mut parts, mut plain) = (Vec::new(), String::new());
    let mut letters = text.chars().peekable();
    let end = |plain: &mut String, parts: &mut Vec<PatternPart>| {
        if !plain.is_empty() {
            parts.push(PatternPart::Text(std::mem::take(plain)));
        }
    };
    while let Some(letter) = letters.next() {
        match letter {
            '%' => plain.extend(letters.next()),
            '*' => {
                end(&mut plain, &mut parts);
                while letters.next_if_eq(&'*').is_some() {}
                parts.push(PatternPart::Any);
            }
            '{' => {
                end(&mut plain, &mut parts);
                let name: String = letters
                    .by_ref()
                    .take_while(|letter| *letter != '}')
                    .collect();
                if name.trim().is_empty() || name.contains('{') {
                    return Err(format!("{text}: write {{name}}"));
                }
                parts.push(PatternPart::Capture(variable(name.trim())));
            }
            letter => plain.push(letter),
        }
    }
    end(&mut plain, &mut parts);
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
