//! The settings of a `slow` step, and the tc(8) arguments that apply them.

use std::time::Duration;

use super::syntax::{StepText, StringOrList};
use crate::scenario::Wait;

/// Impairments for a set of links.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Slow {
    /// The NICs, by their guest names.
    pub nics: Vec<String>,
    /// The delay added to each packet.
    pub delay: Option<Duration>,
    /// By how much the delay varies, up and down.
    pub jitter: Option<Duration>,
    /// The packet loss: `5%`.
    pub loss: Option<String>,
    /// The rate limit: `10mbit`.
    pub rate: Option<String>,
}

/// Splits a tc(8) rate such as `10mbit` into its number and the size of its unit in bits.
fn number_and_unit(rate: &str) -> Option<(&str, f64)> {
    let units = [("kbit", 1e3), ("mbit", 1e6), ("gbit", 1e9)];
    units.into_iter().find_map(|(unit, bits)| Some((rate.strip_suffix(unit)?, bits)))
}

fn percent(text: &str) -> Option<f64> {
    text.strip_suffix('%')?.parse().ok()
}

impl Slow {
    pub(super) fn read(nics: &StringOrList, text: &StepText) -> Result<Self, String> {
        let (delay, loss, rate) = (text.delay.map(Wait::get), text.loss.clone(), text.rate.clone());
        if nics.0.is_empty() || (delay.is_none() && loss.is_none() && rate.is_none()) {
            return Err("`slow` requires a NIC and at least one of `delay`, `loss` and `rate`".to_owned());
        }
        if let Some(loss) =
            loss.as_ref().filter(|text| percent(text).is_none_or(|share| !(0.0..=100.0).contains(&share)))
        {
            return Err(format!("invalid loss `{loss}`, expected a percentage such as 5%"));
        }
        let is_rate = |text: &String| {
            number_and_unit(text).is_some_and(|(number, _)| number.parse::<u32>().is_ok_and(|number| number > 0))
        };
        if let Some(rate) = rate.as_ref().filter(|text| !is_rate(text)) {
            return Err(format!("invalid rate `{rate}`, expected a rate such as 512kbit, 10mbit or 1gbit"));
        }
        let jitter = text.jitter.map(Wait::get);
        if jitter > delay {
            return Err("`jitter` requires a `delay` that is at least as long".to_owned());
        }
        Ok(Self { nics: nics.0.clone(), delay, jitter, loss, rate })
    }

    /// The share of packets that is lost, from 0 to 1.
    #[must_use]
    pub fn loss_share(&self) -> f64 {
        self.loss.as_deref().and_then(percent).unwrap_or_default() / 100.0
    }

    #[must_use]
    pub fn bits_per_s(&self) -> Option<u64> {
        let (number, unit_bits) = number_and_unit(self.rate.as_deref()?)?;
        Some((number.parse::<f64>().ok()? * unit_bits) as u64)
    }

    /// The queueing discipline for these links, as arguments of tc(8).
    #[must_use]
    pub fn netem(&self) -> String {
        let delay = self.delay.map(|delay| format!(" delay {}us", delay.as_micros()));
        let jitter = self.jitter.map(|jitter| format!(" {}us", jitter.as_micros()));
        let loss = self.loss.as_ref().map(|loss| format!(" loss {loss}"));
        let rate = self.rate.as_ref().map(|rate| format!(" rate {rate}"));
        let options = [delay, jitter, loss, rate].into_iter().flatten().collect::<String>();
        format!("netem{options} limit {}", self.queue_packets())
    }

    /// The queue length in packets: the delayed packets, plus what the link carries in 200 ms. With netem's default of
    /// 1000, a slow link would queue packets for many seconds, and a fast one would drop some.
    fn queue_packets(&self) -> u64 {
        const PACKET_BITS: u64 = 1500 * 8;
        const QUEUE_MS: u64 = 200;
        let Some(bits) = self.bits_per_s() else { return 100_000 };
        let delay_ms = self.delay.map_or(0, |delay| u64::try_from(delay.as_millis()).unwrap_or(u64::MAX));
        let packets = bits.saturating_mul(delay_ms.saturating_add(QUEUE_MS)) / 1000 / PACKET_BITS;
        packets.clamp(20, 100_000)
    }
}
