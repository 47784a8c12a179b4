//! The wildcards of other brokers. They stand for whole levels of a name, such as the three levels
//! of `dev/7/temp`.
//!
//! The owner of a shard does not know the Component of a subscription. So a stored pattern names
//! its syntax, as in `mqtt(dev/+/temp)`. That form is part of the disk format.
//!
//! Sources: MQTT 3.1.1, section 4.7; the page "Subject-Based Messaging" of NATS; AMQP 0-9-1,
//! section 3.1.3.3.

/// How a broker writes a filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WildcardSyntax {
    /// The text that begins a stored pattern.
    opening: &'static str,
    separator: char,
    /// The wildcard for one level.
    single_level: &'static str,
    /// The wildcard for any number of levels. With NATS, that is at least one.
    multi_level: &'static str,
}

impl WildcardSyntax {
    /// Topic filters of MQTT.
    pub const MQTT: Self = Self {
        opening: "mqtt(",
        separator: '/',
        single_level: "+",
        multi_level: "#",
    };
    /// Subjects of NATS.
    pub const NATS: Self = Self {
        opening: "nats(",
        separator: '.',
        single_level: "*",
        multi_level: ">",
    };
    /// Binding keys of a topic exchange.
    pub const AMQP: Self = Self {
        opening: "amqp(",
        separator: '.',
        single_level: "*",
        multi_level: "#",
    };

    /// Converts a filter into a pattern for `covers`. A filter without a wildcard stays as it is.
    ///
    /// Returns `None` if a wildcard is at a position where the broker allows none.
    pub fn pattern(self, filter: &str) -> Option<String> {
        let is_wildcard = |level: &str| level == self.single_level || level == self.multi_level;
        let is_mixed = |level: &str| {
            !is_wildcard(level)
                && (level.contains(self.single_level) || level.contains(self.multi_level))
        };
        let levels = || filter.split(self.separator);

        let has_inner_multi_level = levels()
            .rev()
            .skip(1)
            .any(|level| level == self.multi_level);
        if has_inner_multi_level || (self == Self::MQTT && levels().any(is_mixed)) {
            return None;
        }

        Some(if levels().any(is_wildcard) {
            format!("{}{filter})", self.opening)
        } else {
            filter.to_owned()
        })
    }

    /// Whether the filter matches the name. The work is at most the product of their lengths.
    pub fn matches(self, filter: &str, name: &str) -> bool {
        // In MQTT, a leading wildcard does not match system topics such as `$SYS/...`.
        if self == Self::MQTT && name.starts_with('$') && !filter.starts_with('$') {
            return false;
        }

        let mut filter_levels = filter.split(self.separator);
        let mut name_levels = name.split(self.separator);

        // An empty text has no level, but `split` yields one empty part for it.
        if filter.is_empty() {
            filter_levels.next();
        }
        if name.is_empty() {
            name_levels.next();
        }

        // Where to try again, when the last wildcard for many levels must take one more.
        let mut backtrack = None;
        loop {
            let next = filter_levels.next();
            if next == Some(self.multi_level) {
                // With NATS, this wildcard takes at least one level.
                if self == Self::NATS && name_levels.next().is_none() {
                    return false;
                }
                backtrack = Some((filter_levels.clone(), name_levels.clone()));
                continue;
            }

            match (next, name_levels.next()) {
                (None, None) => return true,
                (Some(next), Some(level)) if next == self.single_level || next == level => {}
                (_, _) => {
                    let Some((rest_of_filter, rest_of_name)) = &mut backtrack else {
                        return false;
                    };
                    if rest_of_name.next().is_none() {
                        return false;
                    }
                    filter_levels.clone_from(rest_of_filter);
                    name_levels.clone_from(rest_of_name);
                }
            }
        }
    }
}

/// Whether `pattern` is a stored filter that matches the topic. Both may have a namespace in front.
pub(crate) fn filter_covers(pattern: &str, topic: &str) -> bool {
    let Some(pattern) = pattern.strip_suffix(')') else {
        return false;
    };

    [WildcardSyntax::MQTT, WildcardSyntax::NATS]
        .into_iter()
        .any(|syntax| {
            let Some((prefix, filter)) = pattern.split_once(syntax.opening) else {
                return false;
            };
            topic
                .strip_prefix(prefix)
                .is_some_and(|name| syntax.matches(filter, name))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_filter_covers_what_its_broker_would_deliver() {
        for (pattern, covered, others) in [
            ("mqtt(a/+/c)", "a/b/c a//c", "a/c a/b/b/c a/b/c/d"),
            ("mqtt(a/#)", "a a/ a/b/c", "ab b/a"),
            ("mqtt(#)", "a /", "$SYS/a"),
            ("prodmqtt(+/b)", "proda/b", "a/b"),
            ("nats(a.*)", "a.b", "a a.b.c"),
            ("nats(*.b.>)", "a.b.c a.b.c.d", "a.b a.c.c"),
        ] {
            assert!(
                covered
                    .split(' ')
                    .all(|topic| filter_covers(pattern, topic)),
                "{pattern}"
            );
            assert!(
                !others.split(' ').any(|topic| filter_covers(pattern, topic)),
                "{pattern}"
            );
        }
    }

    #[test]
    fn a_binding_key_may_have_many_levels_in_its_middle() {
        let found =
            ["a.z", "a.z.b.z", "a.z.b", ""].map(|key| WildcardSyntax::AMQP.matches("a.#.z", key));
        assert_eq!(found, [true, true, false, false]);
        assert_eq!(
            ["", "#", "*"].map(|filter| WildcardSyntax::AMQP.matches(filter, "")),
            [true, true, false]
        );
    }
}
