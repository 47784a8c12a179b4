//! Limits the size of texts that queries and conversions make from the body of a message, and
//! charges them to the request's work budget. Without a limit, they could be many times larger than
//! the body.

use std::io;

use callboard_util::work::{INLINE_BYTES, OverBudget, WorkBudget, WorkMemory};

/// The maximum size of a result. It is a little more than the highest limit that a bundle can set
/// for bodies.
const MAX_RESULT_BYTES: u64 = 32 << 20;

/// Charges the budget for a result while it grows.
#[derive(Debug)]
pub struct ResultMeter<'a> {
    budget: &'a WorkBudget,
    bytes: u64,
    /// The size that has been charged so far. It doubles, as the capacity of a vector does. Small
    /// results are free.
    charged_bytes: u64,
    memory: Vec<WorkMemory>,
}

impl<'a> ResultMeter<'a> {
    pub fn new(budget: &'a WorkBudget) -> Self {
        Self {
            budget,
            bytes: 0,
            charged_bytes: INLINE_BYTES as u64,
            memory: Vec::new(),
        }
    }

    pub fn check_size(bytes: u64, budget: &WorkBudget) -> Result<(), OverBudget> {
        budget.check_limit(bytes, MAX_RESULT_BYTES, "bytes in a result")
    }

    pub fn add(&mut self, bytes: usize) -> Result<(), OverBudget> {
        self.bytes += bytes as u64;
        Self::check_size(self.bytes, self.budget)?;
        while self.charged_bytes < self.bytes {
            self.budget.spend(self.charged_bytes)?;
            self.memory.push(self.budget.hold(self.charged_bytes)?);
            self.charged_bytes *= 2;
        }
        Ok(())
    }
}

/// Collects texts, applying the size limit of one result to their total.
pub fn collect(
    texts: impl IntoIterator<Item = String>,
    budget: &WorkBudget,
) -> Result<Vec<String>, OverBudget> {
    let mut meter = ResultMeter::new(budget);
    texts
        .into_iter()
        .map(|text| meter.add(size_of::<String>() + text.len()).map(|()| text))
        .collect()
}

/// A text that does not grow over its limit.
#[derive(Debug)]
pub struct LimitedText<'a> {
    text: Vec<u8>,
    meter: ResultMeter<'a>,
}

impl<'a> LimitedText<'a> {
    pub fn new(budget: &'a WorkBudget) -> Self {
        Self {
            text: Vec::new(),
            meter: ResultMeter::new(budget),
        }
    }

    /// Serializes `value` as JSON, within the size limit and the budget.
    pub fn serialize_json(
        value: &impl serde::Serialize,
        budget: &'a WorkBudget,
    ) -> Result<String, OverBudget> {
        let mut text = Self::new(budget);
        // The write can fail only at the budget, which remembers its error for the check below.
        let _ = serde_json::to_writer(&mut text, value);
        budget.check().map(|()| text.into_text())
    }

    pub fn push(&mut self, chunk: impl AsRef<[u8]>) -> Result<(), OverBudget> {
        self.meter.add(chunk.as_ref().len())?;
        self.text.extend_from_slice(chunk.as_ref());
        Ok(())
    }

    pub fn into_text(self) -> String {
        // Everything that was written is UTF-8.
        String::from_utf8(self.text).unwrap_or_default()
    }
}

impl io::Write for LimitedText<'_> {
    fn write(&mut self, chunk: &[u8]) -> io::Result<usize> {
        self.push(chunk)
            .map(|()| chunk.len())
            .map_err(io::Error::other)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
