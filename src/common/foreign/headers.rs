//! Header names that are not UTF-8: any producer can write one, and rdkafka panics when it reads one.

use std::ffi::CStr;
use std::ptr;

use rdkafka::bindings as rd;
use rdkafka::message::BorrowedMessage;
use rdkafka::types::RDKafkaRespErr;

const OK: RDKafkaRespErr = RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR;

/// Replaces invalid bytes in a consumed record's header names with U+FFFD, as the Java client does.
#[expect(unsafe_code, reason = "rdkafka does not return raw header names")]
pub(crate) fn with_utf8_header_names(message: BorrowedMessage<'_>) -> BorrowedMessage<'_> {
    let mut headers = ptr::null_mut();
    // SAFETY: we own the message, so nothing borrows the list that it frees. It takes over the copy.
    unsafe {
        if rd::rd_kafka_message_headers(message.ptr(), &raw mut headers) == OK
            && let Some(copy) = repaired(headers)
        {
            rd::rd_kafka_message_set_headers(message.ptr(), copy);
        }
    }
    message
}

/// A copy with valid names, which the caller owns; `None` if all names are valid.
///
/// # Safety
/// `headers` must point to a live list.
#[expect(unsafe_code, reason = "rdkafka does not return raw header names")]
unsafe fn repaired(headers: *const rd::rd_kafka_headers_t) -> Option<*mut rd::rd_kafka_headers_t> {
    // SAFETY: names end with NUL, names and values live as long as the list, and adding copies both.
    unsafe {
        let all = (0..usize::MAX).map_while(|index| {
            let mut name = ptr::null();
            let mut value = ptr::null();
            let mut size = 0_usize;
            let code = rd::rd_kafka_header_get_all(
                headers,
                index,
                &raw mut name,
                &raw mut value,
                &raw mut size,
            );
            (code == OK).then(|| (CStr::from_ptr(name), value, size))
        });
        if all.clone().all(|(name, _, _)| name.to_str().is_ok()) {
            return None;
        }
        let copy = rd::rd_kafka_headers_new(1);
        for (name, value, size) in all {
            let name = name.to_string_lossy();
            rd::rd_kafka_header_add(
                copy,
                name.as_ptr().cast(),
                name.len().cast_signed(),
                value,
                size.cast_signed(),
            );
        }
        Some(copy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(unsafe_code, reason = "rdkafka cannot write such a name")]
    fn invalid_names_are_replaced_and_order_and_values_are_kept() {
        // SAFETY: all strings end with NUL, and each list is destroyed after its last use.
        unsafe {
            let headers = rd::rd_kafka_headers_new(2);
            rd::rd_kafka_header_add(headers, c"id".as_ptr(), -1, c"7".as_ptr().cast(), -1);
            assert!(repaired(headers).is_none());
            rd::rd_kafka_header_add(headers, c"a\xff".as_ptr(), -1, ptr::null(), 0);
            let copy = repaired(headers).expect("a name is invalid");
            rd::rd_kafka_headers_destroy(headers);
            for (index, expected) in [(0, (c"id", Some(c"7"))), (1, (c"a\u{fffd}", None))] {
                let mut name = ptr::null();
                let mut value = ptr::null();
                let mut size = 0_usize;
                let code = rd::rd_kafka_header_get_all(
                    copy,
                    index,
                    &raw mut name,
                    &raw mut value,
                    &raw mut size,
                );
                assert_eq!(code, OK);
                let value = (!value.is_null()).then(|| CStr::from_ptr(value.cast()));
                assert_eq!((CStr::from_ptr(name), value), expected);
            }
            rd::rd_kafka_headers_destroy(copy);
        }
    }
}
