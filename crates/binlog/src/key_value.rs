//! Decodes the value of a key column from a row image.

use crate::event::cursor::Cursor;
use crate::row_image::ColumnInfo;

/// The value of one key column, decoded from a row image.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeyColumnValue {
    /// An integer of `bits` bits. `value` is always sign-extended, so the caller must reinterpret
    /// it for an unsigned column. `BIT`, `YEAR`, `ENUM` and `SET` values are unsigned integers of 64 bits.
    Integer { value: i64, bits: u32 },
    /// The exact value of a `DECIMAL`, or a `FLOAT` or `DOUBLE` in the scientific notation of a `DOUBLE`.
    Number(String),
    /// A string in the column's character set, without padding.
    Bytes(Vec<u8>),
    /// A `DATE`, `DATETIME`, `TIME` or `TIMESTAMP` value, formatted as MySQL prints it in UTC.
    Time(String),
}

impl KeyColumnValue {
    /// Decodes the bytes of a value. Returns `None` if the column type is not supported in keys.
    pub(crate) fn decode(column: ColumnInfo, value: &[u8]) -> Option<Self> {
        const FLOAT: u8 = 4;
        const DOUBLE: u8 = 5;
        const DATE: u8 = 10;
        const YEAR: u8 = 13;
        const NEW_DATE: u8 = 14;
        const BIT: u8 = 16;
        const TIMESTAMP: u8 = 17;
        const DATETIME: u8 = 18;
        const TIME: u8 = 19;
        const DECIMAL: u8 = 246;
        const CHAR: u8 = 254;
        if let Some(bits) = column.integer_bits() {
            let value = column.integer(value)?;
            return Some(Self::Integer { value, bits });
        }
        let unsigned = |value: u64| Self::Integer {
            value: value as i64,
            bits: 64,
        };
        let double = |value: f64| Self::Number(format!("{value:e}"));
        let little_endian = || Cursor::new(value).uint(value.len().min(8)).ok();
        Some(match column.kind {
            _ if column.is_string() => Self::Bytes(value.to_vec()),
            // `ENUM` and `SET` are logged as `CHAR`, with the real type in the metadata.
            CHAR => unsigned(little_endian()?),
            BIT => unsigned(big_endian(value)),
            YEAR => unsigned(match little_endian()? {
                0 => 0,
                year => 1900 + year,
            }),
            FLOAT => double(f64::from(f32::from_le_bytes(value.try_into().ok()?))),
            DOUBLE => double(f64::from_le_bytes(value.try_into().ok()?)),
            DECIMAL => Self::Number(format_decimal(value, column.metadata)?),
            DATE | NEW_DATE => {
                let packed = little_endian()?;
                Self::Time(format_date(packed >> 9, packed >> 5 & 15, packed & 31))
            }
            DATETIME => Self::Time(format_datetime(value, column.metadata)?),
            TIMESTAMP => Self::Time(format_timestamp(value, column.metadata)?),
            TIME => Self::Time(format_time(value, column.metadata)?),
            _ => return None,
        })
    }
}

fn big_endian(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0, |all: u64, byte| all << 8 | u64::from(*byte))
}

fn format_date(year: u64, month: u64, day: u64) -> String {
    format!("{year:04}-{month:02}-{day:02}")
}

/// Formats a time whose minutes and seconds take the lowest six bits each, below the hours.
fn format_clock(packed: u64) -> String {
    let (hour, minute, second) = (packed >> 12, packed >> 6 & 63, packed & 63);
    format!("{hour:02}:{minute:02}:{second:02}")
}

/// Formats fractional seconds with their decimal point. Each byte of the value holds two digits.
fn format_fraction(fraction: u64, digits: u16) -> Option<String> {
    if digits == 0 {
        return Some(String::new());
    }
    let width = usize::from(digits).next_multiple_of(2);
    let text = format!("{fraction:0width$}");
    Some(format!(".{}", text.get(..usize::from(digits))?))
}

/// Formats a binary `DATETIME2` value: five big-endian bytes, followed by the fractional seconds.
fn format_datetime(value: &[u8], digits: u16) -> Option<String> {
    const SIGN: u64 = 1 << 39;
    let (whole, fraction) = value.split_at_checked(5)?;
    let packed = big_endian(whole).checked_sub(SIGN)?;
    let (months, day) = (packed >> 22, packed >> 17 & 31);
    Some(format!(
        "{} {}{}",
        format_date(months / 13, months % 13, day),
        format_clock(packed & 0x1_ffff),
        format_fraction(big_endian(fraction), digits)?
    ))
}

/// Formats a binary `TIMESTAMP2` value: the Unix time in four big-endian bytes, followed by the fractional seconds.
fn format_timestamp(value: &[u8], digits: u16) -> Option<String> {
    let (whole, fraction) = value.split_at_checked(4)?;
    let (unix_s, fraction) = (big_endian(whole), big_endian(fraction));
    let fraction = format_fraction(fraction, digits)?;
    if unix_s == 0 {
        return Some(format!("0000-00-00 00:00:00{fraction}"));
    }
    // Count from 1 March 1968, so that each leap day ends a period of four years. `TIMESTAMP` ends before 2100, the
    // first exception to that rule.
    let days = unix_s / 86_400 + 671;
    let years = (4 * days + 3) / 1461;
    let day_of_year = days - years * 1461 / 4;
    let months = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * months + 2) / 5 + 1;
    let date = format_date(1968 + years + months / 10, (months + 2) % 12 + 1, day);
    let (hour, minute, second) = (unix_s / 3600 % 24, unix_s / 60 % 60, unix_s % 60);
    Some(format!(
        "{date} {hour:02}:{minute:02}:{second:02}{fraction}"
    ))
}

/// Formats a binary `TIME2` value: three bytes and the fractional seconds form one big-endian number, whose middle
/// value means zero.
fn format_time(value: &[u8], digits: u16) -> Option<String> {
    let fraction_bits = 8 * value.len().checked_sub(3).filter(|bytes| *bytes <= 3)?;
    let (stored, zero) = (big_endian(value), 0x80_0000_u64 << fraction_bits);
    let magnitude = stored.abs_diff(zero);
    Some(format!(
        "{}{}{}",
        if stored < zero { "-" } else { "" },
        format_clock(magnitude >> fraction_bits),
        format_fraction(magnitude % (1 << fraction_bits), digits)?
    ))
}

/// Formats a binary `DECIMAL`. It stores big-endian groups of nine digits, with a shorter group at each end. The first
/// bit is set for a positive number, and all bits of a negative number are inverted.
fn format_decimal(value: &[u8], metadata: u16) -> Option<String> {
    let (precision, scale) = (usize::from(metadata >> 8), usize::from(metadata & 0xff));
    let whole = precision.checked_sub(scale)?;
    let is_negative = *value.first()? < 0x80;
    let mask = if is_negative { 0xff } else { 0 };
    let mut bytes: Vec<u8> = value.iter().map(|byte| byte ^ mask).collect();
    bytes[0] ^= 0x80;
    let groups = std::iter::once(whole % 9)
        .chain(std::iter::repeat_n(9, whole / 9 + scale / 9))
        .chain([scale % 9]);
    let (mut digits, mut rest) = (String::new(), bytes.as_slice());
    for width in groups.filter(|width| *width > 0) {
        let (group, after) = rest.split_at_checked(width.div_ceil(2).min(4))?;
        digits.push_str(&format!("{:0width$}", big_endian(group)));
        rest = after;
    }
    let (whole, fraction) = digits.split_at_checked(whole)?;
    Some(format!(
        "{}{:0>1}{}{fraction}",
        if is_negative { "-" } else { "" },
        whole.trim_start_matches('0'),
        if scale > 0 { "." } else { "" },
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_values_as_mysql_prints_them() {
        // The bytes are from the binlog of MySQL 9.7.
        let cases: [(u8, u16, &[u8], &str); 16] = [
            (4, 4, &[205, 204, 204, 61], "1.0000000149011612e-1"),
            (5, 8, &[156, 117, 0, 136, 60, 228, 55, 254], "-1e300"),
            (10, 0, &[5, 200, 15], "2020-00-05"),
            (13, 0, &[126], "2026"),
            (13, 0, &[0], "0"),
            (16, 0x104, &[8, 1], "2049"),
            (
                17,
                3,
                &[101, 225, 26, 126, 0, 120],
                "2024-02-29 23:59:58.012",
            ),
            (17, 0, &[0, 0, 0, 0], "0000-00-00 00:00:00"),
            (
                18,
                1,
                &[254, 243, 254, 16, 131, 40],
                "9999-12-31 01:02:03.4",
            ),
            (19, 1, &[127, 255, 254, 236], "-00:00:01.2"),
            (19, 6, &[75, 145, 68, 255, 255, 255], "-838:58:59.000001"),
            (19, 0, &[128, 199, 128], "12:30:00"),
            (
                246,
                0x150a,
                &[117, 255, 255, 255, 253, 255, 255, 255, 252, 251],
                "-10000000002.0000000034",
            ),
            (246, 0x303, &[128, 50], "0.050"),
            (246, 0x900, &[128, 0, 0, 70], "70"),
            (254, 0xf802, &[1, 1], "257"),
        ];
        for (kind, metadata, bytes, expected) in cases {
            let text = match KeyColumnValue::decode(ColumnInfo { kind, metadata }, bytes) {
                Some(KeyColumnValue::Integer { value, .. }) => (value as u64).to_string(),
                Some(KeyColumnValue::Number(text) | KeyColumnValue::Time(text)) => text,
                other => panic!("{kind}: {other:?}"),
            };
            assert_eq!(text, expected, "{kind}");
        }
    }
}
