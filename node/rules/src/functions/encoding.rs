//! Encodings, hashes and compression.

use std::io::Read;

use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use base64::{Engine as _, alphabet};
use flate2::Compression;
use flate2::bufread::{
    DeflateDecoder, DeflateEncoder, GzEncoder, MultiGzDecoder, ZlibDecoder, ZlibEncoder,
};
use sha2::Digest as _;

use super::{Call, Function, Prepared, function as f, literal};
use crate::ast::Expr;
use crate::schema::{MessageType, Schemas};
use crate::value::Value;
use crate::{Result, codec};

/// Most bytes that decompression gives.
const INFLATED_BYTES_MAX: usize = 4 << 20;

/// What compressing a byte costs, in the unit of the budget.
const COMPRESSION_COST: usize = 8;

const LEVEL: Compression = Compression::new(6);

pub(super) const TABLE: &[Function] = &[
    f("json_encode", 1..=1, |a| Ok(codec::to_json(&a[0]).into())),
    f("json_decode", 1..=1, |a| a.decode(|room| codec::read_json(a[0].bytes()?, None, room))),
    f("cbor_encode", 1..=1, |a| Ok(codec::to_cbor(&a[0]).into())),
    f("cbor_decode", 1..=1, |a| a.decode(|room| codec::read_cbor(a[0].bytes()?, room))),
    f("msgpack_encode", 1..=1, |a| Ok(codec::to_msgpack(&a[0]).into())),
    f("msgpack_decode", 1..=1, |a| a.decode(|room| codec::read_msgpack(a[0].bytes()?, room))),
    f("schema_decode", 2..=3, schema_decode).prepared_by(prepare),
    f("schema_encode", 2..=3, schema_encode).prepared_by(prepare),
    f("schema_check", 2..=3, schema_check).prepared_by(prepare),
    f("avro_decode", 2..=2, schema_decode).prepared_by(prepare),
    f("avro_encode", 2..=2, schema_encode).prepared_by(prepare),
    f("base64_encode", 1..=3, |a| Ok(base64(a)?.encode(a[0].bytes()?).into())),
    f("base64_decode", 1..=3, |a| {
        let text: Vec<u8> =
            a[0].bytes()?.iter().copied().filter(|it| !it.is_ascii_whitespace()).collect();
        Ok(base64(a)?.decode(text).map_err(|error| error.to_string())?.into())
    }),
    f("bin2hexstr", 1..=2, |a| {
        Ok((prefix(a)?.to_owned() + &hex::encode_upper(a[0].bytes()?)).into())
    }),
    f("hexstr2bin", 1..=2, |a| {
        let digits = a[0].str()?.strip_prefix(prefix(a)?).ok_or("the prefix is missing")?;
        let padded = "0".repeat(digits.len() % 2) + digits;
        Ok(hex::decode(padded).map_err(|_| "the string is not hexadecimal")?.into())
    }),
    f("md5", 1..=1, |a| hash("md5", || a[0].bytes())),
    f("sha", 1..=1, |a| hash("sha", || a[0].bytes())),
    f("sha256", 1..=1, |a| hash("sha256", || a[0].bytes())),
    f("hash", 2..=2, |a| hash(a[0].str()?, || a[1].bytes())),
    f("gzip", 1..=1, |a| drained(a, GzEncoder::new(input(a)?, LEVEL))),
    f("zip", 1..=1, |a| drained(a, DeflateEncoder::new(input(a)?, LEVEL))),
    f("zip_compress", 1..=1, |a| drained(a, ZlibEncoder::new(input(a)?, LEVEL))),
    f("gunzip", 1..=1, |a| drained(a, MultiGzDecoder::new(input(a)?))),
    f("unzip", 1..=1, |a| drained(a, DeflateDecoder::new(input(a)?))),
    f("zip_uncompress", 1..=1, |a| drained(a, ZlibDecoder::new(input(a)?))),
    f("uuid_v4", 0..=0, |_| Ok(uuid("-"))),
    f("uuid_v4_no_hyphen", 0..=0, |_| Ok(uuid(""))),
];

fn prepare(arguments: &[Expr], schemas: &Schemas) -> Result<Option<Prepared>> {
    let name = if arguments.len() > 2 { literal(arguments, 2) } else { Some("") };
    let (schema, name) = literal(arguments, 0).zip(name).ok_or(CONSTANT_TYPE)?;
    Ok(Some(Prepared::Type(schemas.message_type(schema, name)?)))
}

const CONSTANT_TYPE: &str = "the schema and the message type must be constant strings";

fn message_type<'a>(call: &Call<'a>) -> Result<&'a MessageType> {
    let Some(Prepared::Type(of)) = call.prepared else { return Err(CONSTANT_TYPE.to_owned()) };
    call.spend(call[1].bytes().map_or(0, |it| it.len() * 16)).map(|()| of)
}

fn schema_decode(call: &Call<'_>) -> Result<Value> {
    let of = message_type(call)?;
    call.decode(|room| of.decode_within(call[1].bytes()?, room))
}

fn schema_encode(call: &Call<'_>) -> Result<Value> {
    Ok(message_type(call)?.encode(&call[1])?.into())
}

/// Checks encoded bytes, or a value that was decoded already.
fn schema_check(call: &Call<'_>) -> Result<Value> {
    let of = message_type(call)?;
    Ok(call[1]
        .bytes()
        .map_or_else(|_| of.encode(&call[1]).is_ok(), |it| of.validate(it).is_ok())
        .into())
}

fn base64(call: &Call<'_>) -> Result<GeneralPurpose> {
    let options = (1..call.len()).map(|place| call.choice(place, &["no_padding", "urlsafe"]));
    let options: Vec<&str> = options.collect::<Result<_>>()?;
    let config = GeneralPurposeConfig::new()
        .with_encode_padding(!options.contains(&"no_padding"))
        .with_decode_padding_mode(DecodePaddingMode::Indifferent);
    let alphabet =
        if options.contains(&"urlsafe") { alphabet::URL_SAFE } else { alphabet::STANDARD };
    Ok(GeneralPurpose::new(&alphabet, config))
}

fn prefix<'a>(call: &'a Call<'_>) -> Result<&'a str> {
    call.get(1).map_or(Ok(""), Value::str)
}

fn hash<'a>(algorithm: &str, bytes: impl Fn() -> Result<&'a bytes::Bytes>) -> Result<Value> {
    Ok(Value::from(match algorithm {
        "md5" => hex::encode(md5::Md5::digest(bytes()?)),
        "sha" | "sha1" => hex::encode(sha1::Sha1::digest(bytes()?)),
        "sha224" => hex::encode(sha2::Sha224::digest(bytes()?)),
        "sha256" => hex::encode(sha2::Sha256::digest(bytes()?)),
        "sha384" => hex::encode(sha2::Sha384::digest(bytes()?)),
        "sha512" => hex::encode(sha2::Sha512::digest(bytes()?)),
        _ => return Err("expected md5, sha, sha224, sha256, sha384 or sha512".to_owned()),
    }))
}

fn input<'a>(call: &'a Call<'_>) -> Result<&'a [u8]> {
    let bytes = call[0].bytes()?;
    call.spend(bytes.len() * COMPRESSION_COST + 16 * 1024).map(|()| &bytes[..])
}

fn drained(call: &Call<'_>, stream: impl Read) -> Result<Value> {
    let mut bytes = Vec::new();
    stream
        .take(INFLATED_BYTES_MAX as u64 + 1)
        .read_to_end(&mut bytes)
        .map_err(|it| it.to_string())?;
    if bytes.len() > INFLATED_BYTES_MAX {
        return Err(format!("the result has more than {INFLATED_BYTES_MAX} bytes"));
    }
    call.spend(bytes.len()).map(|()| bytes.into())
}

/// A random UUID (RFC 9562, section 5.4).
fn uuid(separator: &str) -> Value {
    let bits = rand::random::<u128>() & !(0xf << 76 | 3 << 62) | 4 << 76 | 2 << 62;
    let hex = format!("{bits:032x}");
    [0..8, 8..12, 12..16, 16..20, 20..32].map(|range| &hex[range]).join(separator).into()
}
