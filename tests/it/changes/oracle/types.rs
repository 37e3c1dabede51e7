//! The types that the oracle draws from, each with values and defaults in SQL.

pub(super) struct Type {
    pub(super) sql: &'static str,
    pub(super) values: &'static [&'static str],
    pub(super) defaults: &'static [&'static str],
}

const fn of(
    sql: &'static str,
    values: &'static [&'static str],
    defaults: &'static [&'static str],
) -> Type {
    Type {
        sql,
        values,
        defaults,
    }
}

pub(super) const SETUP: &str = "
    create extension citext; create extension hstore; create extension ltree;
    create schema other; create type mood as enum ('sad', 'glad'); create type other.mood as enum ('low', 'high');
    create type pair as (a int, b text)";

const TEXTS: &[&str] = &["''", "'abc'", "'é\"\\ 😀'", "E'a\\nb'", "'NULL'"];
const TIMESTAMPS: &[&str] = &[
    "'2020-02-29 03:04:05.678901'",
    "'1969-12-31 23:59:59.5'",
    "'1970-01-01'",
];
const TIMESTAMP_DEFAULTS: &[&str] = &[
    "now()",
    "current_timestamp",
    "'2020-01-01'::date",
    "'2020-01-01 10:00:00.25'::timestamp",
    "'2020-01-01 10:00+02'::timestamptz",
];
const TIMES: &[&str] = &["'00:00'", "'03:04:05.678901'", "'23:59:59'"];
const DECIMALS: &[&str] = &["0", "1.50", "-12.34", "1000"];

#[rustfmt::skip] // one row per type
pub(super) static BUILT_IN: &[Type] = &[
    of("bool", &["true", "false"], &["true", "false"]),
    of("int2", &["0", "-32768", "7"], &["5", "-1"]),
    of("int4", &["0", "2147483647", "-7"], &["5", "-1", "1 + 1"]),
    of("int8", &["0", "-9223372036854775808"], &["5", "9223372036854775807"]),
    of("smallserial", &["3"], &[]),
    of("serial", &["3"], &[]),
    of("bigserial", &["3"], &[]),
    of("oid", &["1", "4294967295"], &["1"]),
    of("float4", &["0", "1.5", "'NaN'", "1e-10"], &["1.5", "random()"]),
    of("float8", &["0.1", "-1e7", "'-Infinity'"], &["1.5", "-2"]),
    of("numeric", DECIMALS, &["1.5", "0"]),
    of("numeric(10,2)", DECIMALS, &["1.5", "0", "-1"]),
    of("numeric(6)", DECIMALS, &["3"]),
    of("money", &["0", "12.34", "-1234.5"], &["1"]),
    of("text", TEXTS, &["'new'", "''", "'it''s'", "md5('a')"]),
    of("varchar", TEXTS, &["'new'", "null"]),
    of("varchar(20)", TEXTS, &["'new'", "null"]),
    of("char(8)", TEXTS, &["'new'"]),
    of("\"char\"", &["'a'"], &["'b'"]),
    of("name", TEXTS, &["'new'"]),
    of("citext", TEXTS, &["'New'"]),
    of("bytea", &["''", "'\\x00ff10'"], &["'\\x01'"]),
    of("bit(1)", &["'0'", "'1'"], &["'1'"]),
    of("bit(10)", &["'0000000000'", "'1000000101'"], &["'0000000011'"]),
    of("varbit", &["'10'", "'100000000'"], &["'11'"]),
    of("uuid", &["'0192f0c1-0000-7000-8000-00000000000a'"], &["gen_random_uuid()", "'0192F0C1-0000-7000-8000-00000000000B'"]),
    of("json", &["'{\"a\":  1}'", "'null'"], &["'{}'"]),
    of("jsonb", &["'{\"b\": [1, 2.50], \"a\": null}'", "'\"x\"'"], &["'[]'", "jsonb_build_object()"]),
    of("xml", &["'<a>b</a>'"], &["'<c/>'"]),
    of("date", &["'2020-02-29'", "'1969-12-31'", "'1900-01-01'"], &["current_date", "'2020-01-01'", "'2020-01-01 10:00'::timestamp"]),
    of("time", TIMES, &["'10:00'", "localtime"]),
    of("time(2)", TIMES, &["'10:00:00.5'"]),
    of("timetz", &["'03:04:05.678+02'", "'23:00-03:30'"], &["'10:00+01'"]),
    of("timestamp", TIMESTAMPS, TIMESTAMP_DEFAULTS),
    of("timestamp(3)", TIMESTAMPS, TIMESTAMP_DEFAULTS),
    of("timestamptz", TIMESTAMPS, TIMESTAMP_DEFAULTS),
    of("timestamptz(0)", TIMESTAMPS, TIMESTAMP_DEFAULTS),
    of("interval", &["'6.669 s'", "'1.118 s'", "'1 year -2 mons 3 days 04:05:06.000007'", "'-0.5 s'", "'0'"], &["'1 day'", "'6.669 s'"]),
    of("inet", &["'10.0.0.1'", "'::1/64'"], &["'10.0.0.2'"]),
    of("cidr", &["'10.0.0.0/8'"], &[]),
    of("macaddr", &["'08:00:2b:01:02:03'"], &[]),
    of("macaddr8", &["'08:00:2b:01:02:03:04:05'"], &[]),
    of("point", &["'(1,-2.5)'"], &["'(0,0)'"]),
    of("int4range", &["'[1,5)'", "'empty'"], &["'[0,1)'"]),
    of("numrange", &["'(1.5,)'"], &[]),
    of("daterange", &["'[2020-01-01,2020-02-01)'"], &[]),
    of("tstzrange", &["'[2020-01-01 10:00+02,)'"], &[]),
    of("tsvector", &["'a:1 b'"], &[]),
    of("hstore", &["''", "'a=>1, \"b c\"=>NULL, z=>\"x\\\"\"'"], &["''"]),
    of("ltree", &["'a.b.c'"], &["'a'"]),
    of("mood", &["'sad'", "'glad'"], &["'glad'"]),
    of("other.mood", &["'low'"], &["'high'"]),
    of("pair", &["'(1,a)'"], &[]),
    of("pg_lsn", &["'0/1'"], &[]),
    of("bool[]", &["'{}'", "'{t,NULL,f}'"], &["'{}'"]),
    of("int2[]", &["'{1,NULL}'"], &[]),
    of("int4[]", &["'{}'", "'{1,NULL,-2}'"], &["'{1}'"]),
    of("int8[]", &["'{9223372036854775807}'"], &[]),
    of("float8[]", &["'{0.1,NULL}'"], &[]),
    of("numeric[]", &["'{1.50,-2}'"], &[]),
    of("numeric(5,2)[]", &["'{1.5,NULL}'"], &[]),
    of("text[]", &["'{}'", "'{a,NULL,\"b c\",\"NULL\",\"\"}'"], &["'{}'"]),
    of("varchar(4)[]", &["'{a,b}'"], &[]),
    of("citext[]", &["'{A,b}'"], &[]),
    of("bytea[]", &["array['\\x00ff'::bytea]"], &[]),
    of("uuid[]", &["'{0192f0c1-0000-7000-8000-00000000000a}'"], &[]),
    of("jsonb[]", &["array['{\"a\": 1}'::jsonb]"], &[]),
    of("date[]", &["'{2020-02-29,NULL}'"], &[]),
    of("time[]", &["'{03:04:05.678901}'"], &[]),
    of("timestamp[]", &["'{\"2020-02-29 03:04:05.678901\"}'"], &[]),
    of("timestamptz[]", &["'{\"2020-02-29 03:04:05.678901+02\"}'"], &[]),
    of("inet[]", &["'{10.0.0.1}'"], &[]),
    of("mood[]", &["'{sad,glad}'"], &[]),
    of("box[]", &["'{(1,1),(0,0);(3,3),(2,2)}'"], &[]),
];

const SHAPES: &[&str] = &[
    "'SRID=4326;POINT(1 2)'",
    "'LINESTRING(0 0,1 1)'",
    "'SRID=4326;POINT Z (1 2 3)'",
    "'POLYGON EMPTY'",
];

#[rustfmt::skip] // one row per type
pub(super) static POSTGIS: &[Type] = &[
    of("geometry", SHAPES, &["'POINT(3 4)'"]),
    of("geometry(point,4326)", &["'SRID=4326;POINT(1 2)'"], &[]),
    of("geography", SHAPES, &["'POINT(3 4)'"]),
    of("geometry[]", &["array['POINT(1 2)'::geometry, null, 'SRID=3857;POINT(3 4)']", "'{}'"], &[]),
    of("geography[]", &["array['POINT(1 2)'::geography, 'POINT(3 4)']"], &[]),
];

#[rustfmt::skip] // one row per type
pub(super) static PGVECTOR: &[Type] = &[
    of("vector", &["'[1,0.5]'", "'[0.1,-1e-10,3e7]'"], &["'[1]'"]),
    of("vector(2)", &["'[1,0.5]'"], &[]),
    of("halfvec", &["'[1,0.5]'", "'[0.1,65504]'"], &[]),
    of("sparsevec", &["'{1:1,3:0.5}/5'", "'{}/1'", "'{1:1,3:0.1,16:7,17:2,33:5,40:1,64:2}/99'"], &[]),
    of("vector[]", &["array['[1,2]'::vector, '[3]']"], &[]),
    of("halfvec[]", &["array['[1,2]'::halfvec]"], &[]),
    of("sparsevec[]", &["array['{1:1}/2'::sparsevec]"], &[]),
];
