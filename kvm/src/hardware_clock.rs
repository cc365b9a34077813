//! Reads and sets the hardware clock of a PC whose vCPUs are stopped.
//!
//! QMP has no command that sets it, so the monitor writes to the ports of the MC146818 chip, as a guest would.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use serde_json::{Value, json};

use crate::error::Error;
use crate::vm::Vm;

const INDEX_PORT: u8 = 0x70;
const DATA_PORT: u8 = 0x71;
/// The control register B, and its bits for 24 hours and for holding the clock while it is set.
const CONTROL: u8 = 0x0b;
const HOURS_24: u8 = 0x02;
const HOLD: u8 = 0x80;

impl Vm {
    /// The time that the hardware clock shows.
    pub async fn hardware_clock(&self) -> Result<Timestamp, Error> {
        let answer = self.execute("qom-get", json!({ "path": "/machine", "property": "rtc-time" })).await?;
        time_of(&answer).ok_or_else(|| Error::HardwareClock { vm: self.name().to_owned(), answer: answer.to_string() })
    }

    /// Sets the hardware clock, which keeps its time through a reset.
    pub async fn set_hardware_clock(&self, time: Timestamp) -> Result<(), Error> {
        for (register, value) in writes(time) {
            self.monitor(&format!("o /b {INDEX_PORT:#x} {register:#x}")).await?;
            self.monitor(&format!("o /b {DATA_PORT:#x} {value:#x}")).await?;
        }
        Ok(())
    }
}

/// Reads the fields of C's `struct tm`.
fn time_of(fields: &Value) -> Option<Timestamp> {
    let field = |name: &str| i8::try_from(fields[name].as_i64()?).ok();
    let year = i16::try_from(fields["tm_year"].as_i64()?).ok()?.checked_add(1900)?;
    let month = field("tm_mon")?.checked_add(1)?;
    let time = DateTime::new(year, month, field("tm_mday")?, field("tm_hour")?, field("tm_min")?, field("tm_sec")?, 0);
    TimeZone::UTC.to_timestamp(time.ok()?).ok()
}

/// The registers to write, in order, with their values.
fn writes(time: Timestamp) -> Vec<(u8, u8)> {
    let time = TimeZone::UTC.to_datetime(time);
    let fields: [(u8, i16); 8] = [
        (0x00, time.second().into()),
        (0x02, time.minute().into()),
        (0x04, time.hour().into()),
        (0x06, time.weekday().to_sunday_one_offset().into()),
        (0x07, time.day().into()),
        (0x08, time.month().into()),
        (0x09, time.year() % 100),
        (0x32, time.year() / 100),
    ];
    let decimal_digits = fields.map(|(register, number)| (register, (number / 10 * 16 + number % 10) as u8));
    [&[(CONTROL, HOLD | HOURS_24)], &decimal_digits[..], &[(CONTROL, HOURS_24)]].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_written_in_decimal_digits_while_the_clock_is_held() {
        let values = writes("2027-11-30T23:59:08Z".parse().unwrap()).into_iter().map(|(_, value)| value);
        assert_eq!(values.collect::<Vec<_>>(), [0x82, 0x08, 0x59, 0x23, 3, 0x30, 0x11, 0x27, 0x20, 0x02]);
    }

    #[test]
    fn a_date_that_a_guest_has_made_invalid_is_no_time() {
        let date = |day| json!({"tm_year": 70, "tm_mon": 0, "tm_mday": day, "tm_hour": 0, "tm_min": 0, "tm_sec": 0});
        assert_eq!([time_of(&date(1)), time_of(&date(99))], [Some(Timestamp::UNIX_EPOCH), None]);
    }
}
