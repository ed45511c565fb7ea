use bytes::Bytes;
use proptest::prelude::proptest;

use super::*;

const FIELDS: &str = "--b\r\nContent-Disposition: form-data; name=\"Key\"\r\n\r\nup/${filename}\r\n\
    --b\r\ncontent-disposition: form-data; filename=\"C:\\a; name=x\"; name=file\r\nContent-Type: a/b\r\n\r\n";

fn parse(prefix: &str) -> Result<Option<Form>, ErrorCode> {
    let kind = HeaderValue::from_static("multipart/form-data; boundary=\"b\"");
    let headers = HeaderMap::from_iter([(CONTENT_TYPE, kind)]);
    Form::parse(&headers, prefix.as_bytes()).map_err(|error| error.code)
}

fn file(rest: &str, buffered: usize, step: usize) -> Option<String> {
    let form = parse(FIELDS).unwrap().unwrap();
    let rest = rest.as_bytes();
    let mut file = FormFile::new(&form, &rest[..buffered], rest.len() as u64);
    let mut extracted = Vec::new();
    for piece in rest.chunks(step) {
        extracted.extend(file.take(Bytes::copy_from_slice(piece)).ok()?);
    }
    file.finish()
        .ok()
        .map(|()| String::from_utf8(extracted).unwrap())
}

#[test]
fn parses_fields_once_file_starts() {
    assert!((0..FIELDS.len()).all(|len| parse(&FIELDS[..len]).unwrap().is_none()));
    let form = parse(FIELDS).unwrap().unwrap();
    assert_eq!(
        (form.field("key"), form.file_offset),
        (Some("up/a; name=x"), FIELDS.len())
    );
}

#[test]
fn rejects_malformed_forms() {
    for (prefix, code) in [
        ("--b--".to_owned(), ErrorCode::InvalidArgument),
        (
            FIELDS.replace("name=file", "name=key") + "\r\n--b",
            ErrorCode::InvalidArgument,
        ),
        ("--b\r\n\r\n".to_owned(), ErrorCode::MalformedPOSTRequest),
        (
            " ".repeat(FIELDS_LEN_MAX) + FIELDS,
            ErrorCode::MaxPostPreDataLengthExceededError,
        ),
    ] {
        assert_eq!(parse(&prefix).err(), Some(code));
    }
}

proptest! {
    #[test]
    fn extracts_exact_file_or_fails(content in "(\r\n--|\r\n|-|a){0,12}", step in 1..20_usize) {
        let expected = Some(content.clone());
        assert_eq!(file(&format!("{content}\r\n--b--\r\n"), 0, step), expected);
        assert_eq!(file(&content, 0, step), None);
        for end in ["\r\n--b--", "\r\n--b\r\n\r\nmore\r\n--b--\r\n"] {
            let rest = format!("{content}{end}");
            assert_eq!(file(&rest, rest.len(), step), expected);
            assert!([None, expected.clone()].contains(&file(&rest, 0, step)));
        }
    }
}
