//! How values are written: by type, and by converter.

/// How column values become Connect values.
#[derive(Debug, Clone)]
pub(crate) struct ValueOptions {
    /// `binary.handling.mode`.
    pub(crate) binary: BinaryMode,
    /// `decimal.handling.mode`.
    pub(crate) decimal: DecimalMode,
    /// `time.precision.mode`.
    pub(crate) time: TimeMode,
    /// `interval.handling.mode`.
    pub(crate) interval: IntervalMode,
    /// `hstore.handling.mode`.
    pub(crate) hstore: HstoreMode,
    /// `money.fraction.digits`.
    pub(crate) money_fraction_digits: u16,
    /// `include.unknown.datatypes`, if the file sets it.
    pub(crate) include_unknown: Option<bool>,
    /// `unavailable.value.placeholder`, the bytes behind `hex:` where it begins like that.
    pub(crate) unavailable_placeholder: Vec<u8>,
    /// `event.converting.failure.handling.mode`.
    pub(crate) converting_failure: FailureMode,
    /// `schema.name.adjustment.mode`.
    pub(crate) schema_names: NameAdjustment,
    /// `field.name.adjustment.mode` of the connector.
    pub(crate) field_names: NameAdjustment,
}

/// `binary.handling.mode`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BinaryMode {
    Bytes,
    Base64,
    Base64UrlSafe,
    Hex,
}

/// `decimal.handling.mode`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DecimalMode {
    Precise,
    Double,
    String,
}

/// `time.precision.mode`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TimeMode {
    Adaptive,
    AdaptiveTimeMicroseconds,
    Connect,
    IsoString,
    Microseconds,
    Nanoseconds,
}

/// `interval.handling.mode`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IntervalMode {
    Numeric,
    String,
}

/// `hstore.handling.mode`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HstoreMode {
    Json,
    Map,
}

/// `event.converting.failure.handling.mode`: a value that does not fit its Connect type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailureMode {
    /// The event is poison (our default).
    Fail,
    /// Warn and go on with NULL, as Debezium does.
    Warn,
    /// Go on with NULL in silence.
    Skip,
}

/// `*.name.adjustment.mode`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NameAdjustment {
    None,
    Avro,
    AvroUnicode,
}

/// Where the record timestamp comes from when `table.field.event.timestamp` is unset or NULL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecordTime {
    /// The transaction's commit time (our default: the same after a restart).
    Commit,
    /// The wall clock when the row was processed, as Debezium does.
    Processing,
}

/// The three converters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Converters {
    /// `key.converter`.
    pub(crate) key: Converter,
    /// `value.converter`.
    pub(crate) value: Converter,
    /// `header.converter`.
    pub(crate) header: Converter,
    /// `source.snapshot` is `false` in the stream, and not null. It is no column, so it keeps the default that
    /// Connect's converters give it unless the file says what becomes of NULL.
    pub(crate) fills_snapshot_field: bool,
}

/// A converter of Connect or Debezium.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Converter {
    /// `StringConverter`.
    String,
    /// `JsonConverter`.
    Json(JsonConverter),
    /// `ByteArrayConverter`.
    ByteArray,
    /// Debezium's `BinaryDataConverter` with its delegate.
    BinaryData(Option<Box<Converter>>),
    /// `SimpleHeaderConverter`.
    SimpleHeader,
    /// `BooleanConverter`.
    Boolean,
    /// `ShortConverter`.
    Short,
    /// `IntegerConverter`.
    Integer,
    /// `LongConverter`.
    Long,
    /// `FloatConverter`.
    Float,
    /// `DoubleConverter`.
    Double,
    /// Confluent's or Apicurio's `AvroConverter`.
    Avro(Box<super::AvroConverter>),
}

impl Converter {
    /// `JsonConverter` with Connect's defaults, apart from `schemas.enable`.
    pub(crate) fn json(schemas: bool) -> Self {
        Converter::Json(JsonConverter {
            schemas,
            decimal_numeric: false,
            null_to_default: true,
        })
    }

    /// The Avro converter that this is, or delegates to.
    pub(crate) fn avro(&self) -> Option<&super::AvroConverter> {
        match self {
            Converter::Avro(avro) => Some(avro),
            Converter::BinaryData(Some(delegate)) => delegate.avro(),
            _ => None,
        }
    }

    fn renew_access(&mut self, current: &Self) {
        match (self, current.avro()) {
            (Converter::Avro(avro), Some(current)) => avro.registry = current.registry.clone(),
            (Converter::BinaryData(Some(delegate)), _) => delegate.renew_access(current),
            _ => {}
        }
    }
}

impl Converters {
    /// Takes the registry URLs and credentials of `current`. The record format holds until a restart.
    pub(crate) fn renew_access(&mut self, current: &Self) {
        self.key.renew_access(&current.key);
        self.value.renew_access(&current.value);
    }
}

/// Options of `JsonConverter`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct JsonConverter {
    /// `schemas.enable`.
    pub(crate) schemas: bool,
    /// `decimal.format` is `NUMERIC`.
    pub(crate) decimal_numeric: bool,
    /// `replace.null.with.default`.
    pub(crate) null_to_default: bool,
}
