//! The time zone in which copied rows are written.

use quorate_sql::quote;

use crate::initial_copy::connection::CopyConnection;
use crate::initial_copy::definitions::SchemaObjectName;
use crate::initial_copy::error::InitialCopyError;
use crate::initial_copy::zone_dependence::{CheckedRows, ZoneDependence};

pub(crate) const UTC: &str = "+00:00";

/// The zone in which the target evaluates generated columns, indexes, constraints and triggers.
#[derive(Clone, Debug)]
pub(crate) struct WriteZone {
    pub(crate) name: String,
    /// Whether the user accepts that stored columns and index entries differ from the source's.
    pub(crate) may_recompute: bool,
    /// A zone of the source with the same offsets. The name can differ, because `SYSTEM` depends on the machine.
    on_source: Option<String>,
}

impl WriteZone {
    /// Chooses `requested`, or else the target's zone. A named zone may be known only to the source, whose time zone
    /// tables are copied.
    pub(crate) async fn resolve(
        source: &mut CopyConnection,
        target: &mut CopyConnection,
        requested: Option<&str>,
    ) -> Result<Self, InitialCopyError> {
        let name = match requested {
            Some(name) => name.to_owned(),
            None => target.variable("time_zone").await?.unwrap_or_default(),
        };
        let mut wanted = offsets(target, &name).await?;
        if wanted.is_empty() {
            wanted = offsets(source, &name).await?;
        }
        let Some(first_s) = wanted.first() else {
            return Err(InitialCopyError::UnknownTimeZone(name));
        };
        let (sign, minutes) = (if *first_s < 0 { '-' } else { '+' }, first_s.abs() / 60);
        let candidates = [
            name.clone(),
            "SYSTEM".to_owned(),
            source.variable("time_zone").await?.unwrap_or_default(),
            format!("{sign}{:02}:{:02}", minutes / 60, minutes % 60),
        ];
        let mut on_source = None;
        for candidate in candidates {
            if on_source.is_none() && offsets(source, &candidate).await? == wanted {
                on_source = Some(candidate);
            }
        }
        Ok(Self {
            name,
            may_recompute: false,
            on_source,
        })
    }

    /// Fails unless this zone reproduces what `source` has stored for `rows`.
    /// Returns a note if something cannot be checked. The session is left in UTC.
    pub(crate) async fn verify(
        &self,
        source: &mut CopyConnection,
        (table, dependence): (&SchemaObjectName, &ZoneDependence),
        rows: CheckedRows<'_>,
    ) -> Result<Option<String>, InitialCopyError> {
        if dependence.is_empty() || self.may_recompute {
            return Ok(None);
        }
        let (zone, name) = (self.name.clone(), table.to_string());
        let Some(on_source) = &self.on_source else {
            return Err(InitialCopyError::TimeZoneNotOnSource { zone, table: name });
        };
        source.set_time_zone(on_source).await?;
        let checked = dependence.check(source, table, rows).await?;
        source.set_time_zone(UTC).await?;
        if !checked.different.is_empty() {
            let part = checked.different.join(" and ");
            return Err(InitialCopyError::OtherTimeZone {
                zone,
                table: name,
                part,
            });
        }
        Ok((!checked.unchecked.is_empty()).then(|| {
            format!(
                "In {name}, {} cannot be checked, and will be computed in the time zone {zone}. Pass \
                 --time-zone if the application uses another.",
                checked.unchecked.join(" and ")
            )
        }))
    }
}

/// Returns a zone's offsets from UTC in seconds, at intervals of ten days over seven years. The result is empty if the
/// server does not know the zone.
async fn offsets(conn: &mut CopyConnection, zone: &str) -> Result<Vec<i32>, InitialCopyError> {
    let sql = format!(
        "WITH RECURSIVE days (day) AS (SELECT TIMESTAMP '2020-01-01 00:00:00' UNION ALL \
         SELECT day + INTERVAL 10 DAY FROM days WHERE day < '2027-01-01') \
         SELECT TIMESTAMPDIFF(SECOND, day, CONVERT_TZ(day, '{UTC}', {})) FROM days",
        quote(zone)
    );
    let rows = conn.query_rows("look up a time zone", &sql).await?;
    Ok(rows
        .iter()
        .filter_map(|[offset]| offset.parse().ok())
        .collect())
}
