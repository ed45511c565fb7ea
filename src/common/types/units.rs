//! Switches and sizes as operators write and read them.

/// Parses `on`, `off` and their common synonyms.
pub fn parse_bool(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "on" | "true" | "1" | "yes" | "enable" | "enabled" => Some(true),
        "off" | "false" | "0" | "no" | "disable" | "disabled" => Some(false),
        _ => None,
    }
}

/// Parses a size such as `5MiB`, `1.5G` or `5` into bytes. Units without an `i` are decimal.
pub fn parse_size(text: &str) -> Option<u64> {
    let digits = text
        .find(|c: char| !c.is_ascii_digit() && c != '.')
        .unwrap_or(text.len());
    let (count, unit) = text.split_at(digits);
    let unit = unit.to_ascii_lowercase();
    let unit = unit.strip_suffix('b').unwrap_or(&unit);
    let (base, prefix) = match unit.strip_suffix('i') {
        Some(prefix) if !prefix.is_empty() => (1024_u128, prefix),
        _ => (1000, unit),
    };
    let mut prefixes = (0..).zip(["", "k", "m", "g", "t", "p"]);
    let (power, _) = prefixes.find(|(_, name)| *name == prefix)?;
    let (whole, fraction) = count.split_once('.').unwrap_or((count, ""));
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    let scale = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
    u64::try_from(digits.checked_mul(base.pow(power))? / scale).ok()
}

/// Formats a byte count in binary units, such as `825KiB` or `1.5MiB`.
pub fn format_size(bytes: u64) -> String {
    const UNITS: [&str; 6] = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    if bytes < 1024 {
        return format!("{bytes}B");
    }
    // Count in integer tenths to avoid floating-point rounding artifacts.
    let mut tenths = u128::from(bytes) * 10;
    let mut unit = "B";
    for next in UNITS {
        if tenths < 10_235 {
            break;
        }
        tenths = (tenths + 512) / 1024;
        unit = next;
    }
    match (tenths / 10, tenths % 10) {
        (whole, fraction) if whole < 10 && fraction > 0 => format!("{whole}.{fraction}{unit}"),
        (whole, fraction) => format!("{}{unit}", whole + fraction / 5),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_decimal_and_binary_sizes() {
        for bad in ["", "k", "5x", "5ii", "-1", "99999999p", ".", "1.2.3k"] {
            assert!(parse_size(bad).is_none(), "{bad}");
        }
        for (text, size) in [
            ("5", 5),
            ("5B", 5),
            ("2k", 2000),
            ("2KiB", 2048),
            ("1mi", 1 << 20),
            ("1.5GiB", 3 << 29),
            ("3GB", 3_000_000_000),
        ] {
            assert_eq!(parse_size(text), Some(size), "{text}");
        }
    }

    #[test]
    fn formats_sizes_in_binary_units() {
        let table = [
            (0, "0B"),
            (1023, "1023B"),
            (1024, "1KiB"),
            (1536, "1.5KiB"),
            (844_800, "825KiB"),
            (20 << 20, "20MiB"),
            ((1 << 30) - 1, "1GiB"),
            (u64::MAX, "16EiB"),
        ];
        for (bytes, text) in table {
            assert_eq!(format_size(bytes), text, "{bytes}");
        }
    }
}
