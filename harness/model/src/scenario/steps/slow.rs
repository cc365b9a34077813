//! The settings of a `slow` step, and the tc(8) arguments that apply them.

use std::time::Duration;

/// Impairments for a set of links.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Slow {
    /// The NICs, by their guest names.
    pub nics: Vec<String>,
    /// The delay added to each packet.
    pub delay: Option<Duration>,
    /// The packet loss: `5%`.
    pub loss: Option<String>,
    /// The rate limit: `10mbit`.
    pub rate: Option<String>,
}

/// Splits a tc(8) rate such as `10mbit` into its number and the size of its unit in bits.
pub(super) fn number_and_unit(rate: &str) -> Option<(&str, f64)> {
    let units = [("kbit", 1e3), ("mbit", 1e6), ("gbit", 1e9)];
    units.into_iter().find_map(|(unit, bits)| Some((rate.strip_suffix(unit)?, bits)))
}

fn bits_per_s(rate: &str) -> Option<u64> {
    let (number, unit_bits) = number_and_unit(rate)?;
    Some((number.parse::<f64>().ok()? * unit_bits) as u64)
}

impl Slow {
    /// The queueing discipline for these links, as arguments of tc(8).
    #[must_use]
    pub fn netem(&self) -> String {
        let delay = self.delay.map(|delay| format!(" delay {}us", delay.as_micros()));
        let loss = self.loss.as_ref().map(|loss| format!(" loss {loss}"));
        let rate = self.rate.as_ref().map(|rate| format!(" rate {rate}"));
        let options = [delay, loss, rate].into_iter().flatten().collect::<String>();
        format!("netem{options} limit {}", self.queue_packets())
    }

    /// The queue length in packets: the delayed packets, plus what the link carries in 200 ms. With netem's default of
    /// 1000, a slow link would queue packets for many seconds, and a fast one would drop some.
    fn queue_packets(&self) -> u64 {
        const PACKET_BITS: u64 = 1500 * 8;
        const QUEUE_MS: u64 = 200;
        let Some(bits) = self.rate.as_deref().and_then(bits_per_s) else { return 100_000 };
        let delay_ms = self.delay.map_or(0, |delay| u64::try_from(delay.as_millis()).unwrap_or(u64::MAX));
        let packets = bits.saturating_mul(delay_ms.saturating_add(QUEUE_MS)) / 1000 / PACKET_BITS;
        packets.clamp(20, 100_000)
    }
}
