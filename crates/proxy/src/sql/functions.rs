//! Built-in functions and keywords that may precede `(` in a query that is sent to a replica.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use crate::sql::SqlToken;

/// Built-in functions that return the same result on every server, apart from randomness and the
/// current time.
const PURE_FUNCTIONS: &str = "\
    abs acos adddate addtime aes_decrypt aes_encrypt any_value ascii asin atan atan2 avg bin bin_to_uuid \
    bit_and bit_count bit_length bit_or bit_xor cast ceil ceiling char char_length character_length charset \
    coalesce coercibility collation compress concat concat_ws conv convert convert_tz cos cot count crc32 \
    cume_dist curdate current_date current_time current_timestamp current_user curtime database date date_add \
    date_format date_sub datediff day dayname dayofmonth dayofweek dayofyear degrees dense_rank elt exp \
    export_set extract extractvalue field find_in_set first_value floor format format_bytes format_pico_time \
    from_base64 from_days from_unixtime from_vector geomcollection geometrycollection get_format greatest \
    group_concat grouping hex hour if ifnull inet6_aton inet6_ntoa inet_aton inet_ntoa insert instr is_ipv4 \
    is_ipv4_compat is_ipv4_mapped is_ipv6 is_uuid isnull json_array json_array_append json_array_insert \
    json_arrayagg json_contains json_contains_path json_depth json_extract json_insert json_keys json_length \
    json_merge json_merge_patch json_merge_preserve json_object json_objectagg json_overlaps json_pretty \
    json_quote json_remove json_replace json_schema_valid json_schema_validation_report json_search json_set \
    json_storage_size json_table json_type json_unquote json_valid json_value lag last_day last_value lcase \
    lead least left length linestring ln localtime localtimestamp locate log log10 log2 lower lpad ltrim \
    make_set makedate maketime max mbrcontains mbrcoveredby mbrcovers mbrdisjoint mbrequals mbrintersects \
    mbroverlaps mbrtouches mbrwithin md5 microsecond mid min minute mod month monthname multilinestring \
    multipoint multipolygon name_const now nth_value ntile nullif oct octet_length ord percent_rank period_add \
    period_diff pi point polygon position pow power quarter quote radians rand random_bytes rank regexp_instr \
    regexp_like regexp_replace regexp_substr repeat replace reverse right round row_number rpad rtrim schema \
    sec_to_time second sha sha1 sha2 sign sin soundex space sqrt st_area st_asbinary st_asgeojson st_astext \
    st_aswkb st_aswkt st_buffer st_centroid st_contains st_convexhull st_crosses st_difference st_dimension \
    st_disjoint st_distance st_distance_sphere st_endpoint st_envelope st_equals st_geohash \
    st_geometryfromtext st_geometryfromwkb st_geometrytype st_geomfromgeojson st_geomfromtext st_geomfromwkb \
    st_intersection st_intersects st_isempty st_isvalid st_latitude st_length st_linefromtext \
    st_linestringfromtext st_longitude st_makeenvelope st_numpoints st_overlaps st_pointfromgeohash \
    st_pointfromtext st_pointfromwkb st_pointn st_polyfromtext st_polygonfromtext st_simplify st_srid \
    st_startpoint st_swapxy st_touches st_transform st_union st_within st_x st_y std stddev stddev_pop \
    stddev_samp str_to_date strcmp string_to_vector subdate substr substring substring_index subtime sum \
    sysdate tan time time_format time_to_sec timediff timestamp timestampadd timestampdiff to_base64 to_days \
    to_seconds to_vector trim truncate ucase uncompress uncompressed_length unhex unix_timestamp updatexml \
    upper user utc_date utc_time utc_timestamp uuid_to_bin var_pop var_samp variance vector_dim \
    vector_to_string week weekday weekofyear weight_string year yearweek";

/// Names that refer to a built-in function only if `(` follows immediately. Otherwise they refer to
/// a stored function, unless `sql_mode` includes `IGNORE_SPACE`.
const SPACE_SENSITIVE_FUNCTIONS: &str = "\
    adddate bit_and bit_or bit_xor cast count curdate curtime date_add date_sub extract group_concat \
    json_arrayagg json_objectagg max mid min now position std stddev stddev_pop stddev_samp subdate substr \
    substring sum sysdate trim var_pop var_samp variance";

/// Keywords that are not functions: the parentheses after them hold a list, a subquery, or the
/// length of a type.
const KEYWORDS: &str = "\
    against all and any as between binary by case columns datetime decimal distinct div double else except \
    exists float from having in index intersect interval is join key lateral like match nchar not on or over \
    partition regexp rlike row select some straight_join then union using values varchar when where xor";

type NameList = LazyLock<BTreeSet<&'static [u8]>>;

fn name_set(text: &'static str) -> BTreeSet<&'static [u8]> {
    text.split(' ').map(str::as_bytes).collect()
}

pub(super) fn is_pure(name: &[u8]) -> bool {
    static WORDS: NameList = LazyLock::new(|| name_set(PURE_FUNCTIONS));
    WORDS.contains(&*name.to_ascii_lowercase())
}

pub(in crate::sql) fn may_precede_parenthesis(name: &[u8]) -> bool {
    static WORDS: NameList = LazyLock::new(|| name_set(KEYWORDS));
    WORDS.contains(&*name.to_ascii_lowercase())
}

pub(super) fn is_space_sensitive(function: SqlToken<'_>) -> bool {
    static WORDS: NameList = LazyLock::new(|| name_set(SPACE_SENSITIVE_FUNCTIONS));
    matches!(function, SqlToken::Word(name) if WORDS.contains(&*name.to_ascii_lowercase()))
}
