//! Evaluates one comparison of a condition, in all readings of the request.
//!
//! A *reading* is one way in which a server may interpret the verb, the host, the path or a
//! header, such as without regard to case (`readings.rs`). The result is the set of readings in
//! which the comparison holds, so that a client cannot skip a check with a different spelling.

use callboard_policy::path_readings::fold_case;
use callboard_util::work::{INLINE_BYTES, OverBudget, WorkBudget};

use super::readings::{AmbiguousPart, RequestReadings, guards_server};
use super::{CompareOperator, ConditionOperand, UndecidedCondition, ValueMatcher};
use crate::extract::java_regex::pay_for_pattern;
use crate::message::host::host_name;
use crate::variable::{FlowState, FlowValue, VariableId};

/// The most pairs of values that one comparison tries for repeated headers.
const MAX_VALUE_PAIRS: usize = 256;

#[derive(Debug, Clone)]
pub(crate) struct ValueComparison {
    left: ConditionOperand,
    operator: CompareOperator,
    right: ConditionOperand,
    /// The compiled pattern, if the right side is known when the proxy is deployed.
    matcher: Option<ValueMatcher>,
    /// The compiled pattern for a server that ignores case.
    folded_matcher: Option<ValueMatcher>,
}

/// A comparison as a rule about the text on one of its sides.
struct TextRule<'a> {
    comparison: &'a ValueComparison,
    /// The operator, with `Equal` instead of `NotEqual`, because any spelling of the text may be
    /// the one that is equal.
    operator: CompareOperator,
    /// Whether the text is the left operand.
    is_left: bool,
    other: &'a FlowValue,
    budget: &'a WorkBudget,
}

impl ValueComparison {
    /// Creates a comparison, and compiles its pattern if that is a literal.
    ///
    /// # Errors
    ///
    /// The right side is not a valid pattern for this operator.
    pub fn new(
        left: ConditionOperand,
        operator: CompareOperator,
        right: ConditionOperand,
    ) -> Result<Self, String> {
        let mut comparison = Self {
            left,
            operator,
            right,
            matcher: None,
            folded_matcher: None,
        };

        if let ConditionOperand::Literal(Some(pattern)) = &comparison.right
            && has_pattern(operator)
        {
            let pattern = pattern.to_text();
            comparison.matcher = Some(ValueMatcher::new(operator, &pattern)?);
            comparison.folded_matcher = Some(ValueMatcher::new(
                operator,
                &folded_pattern(operator, &pattern),
            )?);
        }
        Ok(comparison)
    }

    /// Whether it can take long even for short values.
    pub fn is_costly(&self) -> bool {
        has_pattern(self.operator) && self.matcher.as_ref().is_none_or(ValueMatcher::is_costly)
    }

    /// Returns the readings in which the comparison holds.
    ///
    /// # Errors
    ///
    /// The result depends on escapes in the client's path, the request names too many verbs or
    /// values of a header, or a regular expression reaches its limit.
    pub fn readings(&self, state: &FlowState) -> Result<RequestReadings, UndecidedCondition> {
        let left = self.left.read(state);
        let right = self.right.read(state);
        let mut other_lefts = self.left.other_values(left.as_ref(), state);
        let other_rights = self.right.other_values(right.as_ref(), state);
        if other_lefts.is_empty() && other_rights.is_empty() {
            return self.readings_for(left, right, state);
        }

        // In a comparison with null, all values have the same result.
        if right.is_none() && other_rights.is_empty() {
            other_lefts.truncate(1);
        }
        if (other_lefts.len() + 1) * (other_rights.len() + 1) > MAX_VALUE_PAIRS {
            return Err(UndecidedCondition::Readings);
        }

        let mut readings = self.readings_for(left.clone(), right.clone(), state)?;
        let rights: Vec<_> = other_rights.into_iter().map(Some).chain([right]).collect();
        for left in other_lefts.into_iter().map(Some).chain([left]) {
            for right in &rights {
                let other = self.readings_for(left.clone(), right.clone(), state)?;
                readings = readings.or_for_other_value(other);
            }
        }
        Ok(readings)
    }

    /// Returns the readings in which the comparison holds for these values of its operands.
    fn readings_for(
        &self,
        left: Option<FlowValue>,
        right: Option<FlowValue>,
        state: &FlowState,
    ) -> Result<RequestReadings, UndecidedCondition> {
        let is_negated = self.operator == CompareOperator::NotEqual;
        let operator = if is_negated {
            CompareOperator::Equal
        } else {
            self.operator
        };

        let has_spellings = guards_server(state) && !is_ordering(operator);
        let mut combined = None;
        for (is_left, operand, value, other) in [
            (true, &self.left, &left, &right),
            (false, &self.right, &right, &left),
        ] {
            let (Some((variable, text)), Some(other)) =
                (operand.variable_text(value.as_ref()), other)
            else {
                continue;
            };
            let rule = TextRule {
                comparison: self,
                operator,
                is_left,
                other,
                budget: &state.budget,
            };
            if let Some(path) = &state.facts.unclear_path {
                path.check(text, |text| rule.holds(text) == Ok(true))?;
            }

            for part in AmbiguousPart::ALL
                .into_iter()
                .filter(|part| has_spellings && part.matches(variable, text, state))
            {
                let found = rule.readings(part, text, state)?;
                let previous = combined.unwrap_or(found);
                // Keep every reading whose result differs from that of the request as it was sent.
                combined = Some(if found.has_sent() {
                    previous & found
                } else {
                    previous | found
                });
            }
        }

        Ok(match combined {
            Some(readings) if is_negated => !readings,
            Some(readings) => readings,
            None => RequestReadings::ALL.when(compare(
                self.operator,
                left,
                right,
                self.matcher.as_ref(),
                &state.budget,
            )?),
        })
    }
}

impl TextRule<'_> {
    /// Returns the readings in which the rule holds for `text`, taken as this part of the request.
    fn readings(
        &self,
        part: AmbiguousPart,
        text: &str,
        state: &FlowState,
    ) -> Result<RequestReadings, UndecidedCondition> {
        match part {
            AmbiguousPart::Verb => self.verb_readings(text, state),
            AmbiguousPart::Host => Ok(self.host_readings(text)?),
            AmbiguousPart::HostCopy => {
                let as_host = self.host_readings(text)?;
                Ok(RequestReadings::ALL.when(as_host.has_sent())
                    | (as_host & RequestReadings::ANY_PORT))
            }
            AmbiguousPart::Path => {
                let readings = self.path_readings(text, state)?;
                if let Some(path) = &state.facts.unclear_path {
                    path.check(text, |text| {
                        self.path_readings(text, state) != Ok(RequestReadings::NONE)
                    })?;
                }
                Ok(readings)
            }
        }
    }

    fn verb_readings(
        &self,
        verb: &str,
        state: &FlowState,
    ) -> Result<RequestReadings, UndecidedCondition> {
        let as_sent = self.holds(verb)?;
        // HEAD counts as GET only in the request flow. Steps for the response to GET expect a body,
        // and could put the empty one into a cache.
        let is_like_get =
            verb == "HEAD" && state.resolve(VariableId::MESSAGE) == VariableId::REQUEST;
        let as_get = as_sent || (is_like_get && self.holds("GET")?);
        let mut readings =
            RequestReadings::SENT_VERB.when(as_sent) | RequestReadings::HEAD_AS_GET.when(as_get);

        let mut others = state.other_verbs().into_iter();
        for verb_mask in RequestReadings::OTHER_VERBS {
            let holds = match others.next() {
                Some(other) => self.holds(&other)?,
                None => as_sent,
            };
            readings = readings | verb_mask.when(holds);
        }

        if others.next().is_some() {
            Err(UndecidedCondition::Readings)
        } else {
            Ok(readings)
        }
    }

    fn host_readings(&self, host: &str) -> Result<RequestReadings, OverBudget> {
        let name = host_name(host);
        // The client chooses the port in its header, so it may have left out the one that the rule
        // names.
        let rule = self.other.to_text();
        let with_port_of_rule = format!("{name}{}", &rule[host_name(&rule).len()..]);

        let as_sent = self.holds(host)?;
        let without_port = self.holds_in_any_case(name)? || self.holds_in_any_case(host)?;
        let any_port = self.holds_in_any_case(&with_port_of_rule)?;
        Ok(RequestReadings::ALL.when(as_sent)
            | RequestReadings::WITHOUT_PORT.when(without_port)
            | RequestReadings::ANY_PORT.when(any_port))
    }

    fn path_readings(&self, text: &str, state: &FlowState) -> Result<RequestReadings, OverBudget> {
        let by_case = |text: &str| -> Result<_, OverBudget> {
            let exact = (!RequestReadings::ANY_CASE).when(self.holds(text)?);
            Ok(exact | RequestReadings::ANY_CASE.when(self.holds_in_any_case(text)?))
        };
        let as_sent = by_case(text)?;

        let (path, query) = text.split_at(text.find('?').unwrap_or(text.len()));
        let bare = path.trim_end_matches('/');
        let mut any_slash = if bare == path {
            as_sent
        } else {
            by_case(&format!("{bare}{query}"))?
        };
        if bare.is_empty()
            || self.names_final_slash()
            || (bare == path && self.guards_parent(state))
        {
            any_slash = any_slash | by_case(&format!("{bare}/{query}"))?;
        }

        Ok((as_sent & !RequestReadings::ANY_FINAL_SLASH)
            | (any_slash & RequestReadings::ANY_FINAL_SLASH))
    }

    /// Whether a rule for a subtree also guards the root of that subtree.
    ///
    /// A rule for everything below `/admin/` holds for `/admin/`, and so it guards `/admin`. It
    /// does not if the proxy has a rule for `/admin` itself, because then its author distinguishes
    /// the two.
    fn guards_parent(&self, state: &FlowState) -> bool {
        use CompareOperator as Is;
        let FlowValue::Text(rule) = self.other else {
            return false;
        };

        let endings = [
            (Is::MatchesPath, "/**"),
            (Is::Matches, "/*"),
            (Is::Matches, "/**"),
            (Is::JavaRegex, "/.*"),
            (Is::StartsWith, "/"),
        ];
        let mut endings = endings
            .into_iter()
            .filter(|(operator, _)| *operator == self.operator);
        let parent =
            endings.find_map(|(_, ending)| rule.trim_matches(['^', '$']).strip_suffix(ending));
        parent.is_some_and(|parent| {
            parent.ends_with(char::is_alphanumeric)
                && !state.names().compared_texts.contains(parent)
        })
    }

    /// Whether the rule names a path with a trailing slash. A rule for `/admin/` also applies to
    /// `/admin`, but a rule that matches any trailing slash does not.
    fn names_final_slash(&self) -> bool {
        let FlowValue::Text(rule) = self.other else {
            return false;
        };
        let Some(before) = rule.trim_end_matches('$').strip_suffix('/') else {
            return false;
        };
        let names_path = before.contains(char::is_alphanumeric);
        names_path && self.operator != CompareOperator::StartsWith
    }

    fn holds(&self, text: &str) -> Result<bool, OverBudget> {
        self.compare_with(text, self.other.clone(), self.comparison.matcher.as_ref())
    }

    fn holds_in_any_case(&self, text: &str) -> Result<bool, OverBudget> {
        let matcher = self.comparison.folded_matcher.as_ref();
        let other = if let (FlowValue::Text(other), None) = (self.other, matcher) {
            FlowValue::Text(folded_pattern(self.operator, other))
        } else {
            self.other.clone()
        };

        let folded_text = fold_case(text);
        // The classes of a regular expression may require capital letters, so the text is also
        // tried as it is.
        let keeps_case = self.operator == CompareOperator::JavaRegex && folded_text != text;
        Ok(
            (keeps_case && self.compare_with(text, other.clone(), matcher)?)
                || self.compare_with(&folded_text, other, matcher)?,
        )
    }

    fn compare_with(
        &self,
        text: &str,
        other: FlowValue,
        matcher: Option<&ValueMatcher>,
    ) -> Result<bool, OverBudget> {
        let text = FlowValue::from(text);
        let (left, right) = if self.is_left {
            (text, other)
        } else {
            (other, text)
        };
        compare(self.operator, Some(left), Some(right), matcher, self.budget)
    }
}

fn has_pattern(operator: CompareOperator) -> bool {
    matches!(
        operator,
        CompareOperator::Matches | CompareOperator::JavaRegex | CompareOperator::MatchesPath
    )
}

fn is_ordering(operator: CompareOperator) -> bool {
    use CompareOperator as Is;
    matches!(
        operator,
        Is::Greater | Is::GreaterOrEqual | Is::Less | Is::LessOrEqual
    )
}

/// Rewrites the right side of a comparison for a server that ignores case. The classes of a regular
/// expression stay as they are: `[A-Z]` is about the case itself.
fn folded_pattern(operator: CompareOperator, pattern: &str) -> String {
    if operator != CompareOperator::JavaRegex {
        return fold_case(pattern).into_owned();
    }

    let mut regex = "(?i)".to_owned();
    let mut class_depth = 0_usize;
    let mut letters = pattern.chars().peekable();
    while let Some(letter) = letters.next() {
        if letter == '[' && class_depth == 0 {
            regex.push_str("(?-i:");
        }
        regex.push(letter);
        match letter {
            '\\' => regex.extend(letters.next()),
            '[' => {
                class_depth += 1;
                // A bracket at the beginning of a class does not end it.
                regex.extend(letters.next_if_eq(&'^'));
                regex.extend(letters.next_if_eq(&']'));
            }
            ']' if class_depth > 0 => {
                class_depth -= 1;
                if class_depth == 0 {
                    regex.push(')');
                }
            }
            _ => {}
        }
    }

    regex
}

/// Applies `operator` to two values, where `None` is null. Without a `matcher`, a pattern is
/// compiled on demand.
fn compare(
    operator: CompareOperator,
    left: Option<FlowValue>,
    right: Option<FlowValue>,
    matcher: Option<&ValueMatcher>,
    budget: &WorkBudget,
) -> Result<bool, OverBudget> {
    use CompareOperator as Is;
    let (left, right) = match (left, right) {
        (Some(left), Some(right)) => (left, right),
        // Apigee's published rules for null. By these rules `null > 1` is true.
        (None, None) => {
            return Ok(matches!(
                operator,
                Is::Equal | Is::EqualIgnoringCase | Is::GreaterOrEqual | Is::LessOrEqual
            ));
        }
        (None, Some(_)) => return Ok(matches!(operator, Is::NotEqual | Is::Greater | Is::Less)),
        (Some(_), None) => {
            return Ok(matches!(
                operator,
                Is::NotEqual | Is::GreaterOrEqual | Is::LessOrEqual
            ));
        }
    };

    Ok(match operator {
        Is::Equal => is_equal(&left, &right),
        Is::NotEqual => !is_equal(&left, &right),
        Is::EqualIgnoringCase => left.to_text().to_lowercase() == right.to_text().to_lowercase(),
        Is::StartsWith => left.to_text().starts_with(&right.to_text()),
        Is::Greater => order(&left, &right).is_gt(),
        Is::GreaterOrEqual => order(&left, &right).is_ge(),
        Is::Less => order(&left, &right).is_lt(),
        Is::LessOrEqual => order(&left, &right).is_le(),
        Is::Matches | Is::JavaRegex | Is::MatchesPath => match matcher {
            Some(matcher) => matcher.matches(&left.to_text(), budget)?,
            None => {
                let pattern = right.to_text();
                if operator == Is::JavaRegex || pattern.len() > INLINE_BYTES {
                    pay_for_pattern(&pattern, budget)?;
                }
                match ValueMatcher::new(operator, &pattern) {
                    Ok(matcher) => matcher.matches(&left.to_text(), budget)?,
                    Err(_) => false,
                }
            }
        },
    })
}

/// Whether two values are equal. A text equals a number if it parses as that number.
fn is_equal(left: &FlowValue, right: &FlowValue) -> bool {
    let is_number =
        |value: &FlowValue| matches!(value, FlowValue::Integer(_) | FlowValue::Float(_));
    match (left.to_number(), right.to_number()) {
        (Some(left_number), Some(right_number)) if is_number(left) || is_number(right) => {
            left_number == right_number
        }
        _ => left.to_text() == right.to_text(),
    }
}

/// Compares numerically if both values are numbers, and otherwise as text.
fn order(left: &FlowValue, right: &FlowValue) -> std::cmp::Ordering {
    match (left.to_number(), right.to_number()) {
        (Some(left), Some(right)) => left.total_cmp(&right),
        _ => left.to_text().cmp(&right.to_text()),
    }
}
