//! Parses sizes as Kubernetes writes them: `4Mi`, `1k` = 1000, `1Ki` = 1024, `1.5Gi`, `1e3`,
//! `500m`.
//!
//! A number, then one suffix: binary (`Ki Mi Gi Ti Pi Ei`), decimal (`n u m k M G T P E`) or an
//! exponent (`e3`, `E3`). The result is whole bytes, rounded up, since a size of half a byte is a
//! size of one.
//!
//! Unlike in Kubernetes, negative sizes are refused, and the original spelling is not kept.
//!
//! Source: "Quantity" in the common definitions of the Kubernetes API reference.

/// The maximum length of the input, in bytes.
const MAX_TEXT: usize = 64;

/// Digits of a fraction that can matter: one unit of `Ei` is below 10^19.
const FRACTION_DIGITS: usize = 19;

/// Why a text is not a size. Each variant has the first 64 characters of the text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The text is not a quantity, or is longer than 64 bytes.
    #[error(
        "quantities must match the regular expression \
         '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$': {0:?}"
    )]
    Format(String),
    /// The number is below zero. `-0` is valid.
    #[error("a size cannot be negative: {0:?}")]
    Negative(String),
    /// The size does not fit into 64 bits.
    #[error("a size must be below 16 Ei: {0:?}")]
    TooLarge(String),
}

/// Parses a size in bytes.
///
/// # Errors
///
/// Not a quantity, negative, or not below 2^64.
pub fn parse(text: &str) -> Result<u64, Error> {
    let excerpt = || text.chars().take(MAX_TEXT).collect::<String>();
    if text.len() > MAX_TEXT {
        return Err(Error::Format(excerpt()));
    }

    let (negative, unsigned) = match text.strip_prefix('-') {
        Some(rest) => (true, rest),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    let end = unsigned
        .find(|c: char| !c.is_ascii_digit() && c != '.')
        .unwrap_or(unsigned.len());
    let (number, suffix) = unsigned.split_at(end);
    let scale = QuantityScale::parse(suffix).ok_or_else(|| Error::Format(excerpt()))?;

    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if (whole.is_empty() && fraction.is_empty()) || fraction.contains('.') {
        return Err(Error::Format(excerpt()));
    }
    if negative && number.bytes().any(|b| b.is_ascii_digit() && b != b'0') {
        return Err(Error::Negative(excerpt()));
    }

    scale
        .apply(whole, fraction)
        .ok_or_else(|| Error::TooLarge(excerpt()))
}

/// The multiplier that a suffix stands for.
#[derive(Clone, Copy)]
enum QuantityScale {
    /// Times 2^n.
    Binary(u32),
    /// Times 10^n.
    Decimal(i32),
}

impl QuantityScale {
    fn parse(suffix: &str) -> Option<QuantityScale> {
        Some(match suffix {
            "" => QuantityScale::Decimal(0),
            "Ki" => QuantityScale::Binary(10),
            "Mi" => QuantityScale::Binary(20),
            "Gi" => QuantityScale::Binary(30),
            "Ti" => QuantityScale::Binary(40),
            "Pi" => QuantityScale::Binary(50),
            "Ei" => QuantityScale::Binary(60),
            "n" => QuantityScale::Decimal(-9),
            "u" => QuantityScale::Decimal(-6),
            "m" => QuantityScale::Decimal(-3),
            "k" => QuantityScale::Decimal(3),
            "M" => QuantityScale::Decimal(6),
            "G" => QuantityScale::Decimal(9),
            "T" => QuantityScale::Decimal(12),
            "P" => QuantityScale::Decimal(15),
            "E" => QuantityScale::Decimal(18),
            _ => {
                let exponent = suffix.strip_prefix(['e', 'E'])?;
                let digits = exponent.strip_prefix(['+', '-']).unwrap_or(exponent);
                if digits.is_empty() || !digits.bytes().all(|b| b.is_ascii_digit()) {
                    return None;
                }
                QuantityScale::Decimal(exponent.parse().ok()?)
            }
        })
    }

    /// Multiplies `whole.fraction` by the scale, rounding up. Returns `None` on overflow.
    fn apply(self, whole: &str, fraction: &str) -> Option<u64> {
        let excess = fraction.get(FRACTION_DIGITS..).unwrap_or("");
        let significant = &fraction[..fraction.len() - excess.len()];
        let digits = format!("{whole}{significant}");
        let digits = digits.trim_start_matches('0');
        let mantissa: u128 = if digits.is_empty() {
            0
        } else {
            digits.parse().ok()?
        };

        // Digits that are left out count as one unit of the last kept digit, which is enough to
        // round up.
        let is_exact = excess.bytes().all(|digit| digit == b'0');
        let mantissa = if is_exact {
            mantissa
        } else {
            mantissa.checked_add(1)?
        };
        if mantissa == 0 {
            return Some(0);
        }

        let places = i32::try_from(significant.len()).ok()?;
        let (mantissa, exponent) = match self {
            QuantityScale::Binary(bits) => (mantissa.checked_mul(1 << bits)?, -places),
            QuantityScale::Decimal(power) => (mantissa, power.checked_sub(places)?),
        };
        let value = if exponent >= 0 {
            mantissa.checked_mul(10_u128.checked_pow(exponent.unsigned_abs())?)?
        } else {
            10_u128
                .checked_pow(exponent.unsigned_abs())
                .map_or(1, |divisor| mantissa.div_ceil(divisor))
        };
        u64::try_from(value).ok()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn quantities_mean_what_kubernetes_says() {
        let cases: &[(&str, u64)] = &[
            ("0", 0),
            ("4Mi", 4 << 20),
            ("4Ki", 4096),
            ("1k", 1_000),
            ("1Ki", 1_024),
            ("1M", 1_000_000),
            ("2G", 2_000_000_000),
            ("1.5Gi", 3 << 29),
            (".5Ki", 512),
            ("5.", 5),
            ("+7", 7),
            ("-0", 0),
            ("1e3", 1_000),
            ("1E3", 1_000),
            ("1e+3", 1_000),
            ("15e-1", 2),
            ("1E", 1_000_000_000_000_000_000),
            ("1Ei", 1 << 60),
            ("15Ei", 15 << 60),
            ("100m", 1),
            ("1001m", 2),
            ("1n", 1),
            ("1e-99", 1),
            ("0e99", 0),
            ("1.0000000000000000000000001", 2),
            ("18446744073709551615", u64::MAX),
            ("007k", 7_000),
        ];
        for &(text, bytes) in cases {
            assert_eq!(parse(text), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn an_invalid_size_is_refused() {
        let long = "1".repeat(MAX_TEXT + 1);
        for text in [
            "", "k", "-", ".", "1.2.3", "1K", "1ki", "1KB", "4 Mi", " 4Mi", "4Mi ", "1e", "1e+",
            "1e3k", "0x10", "++1", "1mi", "é", &long,
        ] {
            assert!(matches!(parse(text), Err(Error::Format(_))), "{text}");
        }
        assert!(matches!(parse("-1"), Err(Error::Negative(_))));
        for text in ["16Ei", "18446744073709551616", "1e20", "1e999", "99E"] {
            assert!(matches!(parse(text), Err(Error::TooLarge(_))), "{text}");
        }
    }

    proptest! {
        #[test]
        fn no_text_panics(text in prop_oneof![any::<String>(), "[+-]?[0-9.]{0,30}(e[+-]?[0-9]{0,12}|[KMGTPEnumk]?i?)"]) {
            crate::fuzz_bodies::util_quantity(text.as_bytes());
        }

        #[test]
        fn whole_numbers_are_exact(n in any::<u32>()) {
            prop_assert_eq!(parse(&n.to_string()), Ok(u64::from(n)));
            prop_assert_eq!(parse(&format!("{n}Ki")), Ok(u64::from(n) << 10));
            prop_assert_eq!(parse(&format!("{n}k")), Ok(u64::from(n) * 1_000));
        }
    }
}
