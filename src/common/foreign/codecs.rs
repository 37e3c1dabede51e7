//! The lz4 and snappy code that is compiled into librdkafka. The crates for these formats find other
//! matches, so their output has another size.

use std::ffi::{c_int, c_uint, c_ulonglong, c_void};
use std::ptr::null_mut;

use libc::iovec;

const LZ4_INDEPENDENT_BLOCKS: c_int = 1;

/// `LZ4F_frameInfo_t` of `lz4frame.h`. Zero selects a field's default.
#[derive(Default)]
#[repr(C)]
struct Lz4FrameInfo {
    block_size_id: c_int,
    block_mode: c_int,
    content_checksum: c_int,
    frame_type: c_int,
    content_size: c_ulonglong,
    dictionary_id: c_uint,
    block_checksum: c_int,
}

/// `LZ4F_preferences_t` of `lz4frame.h`.
#[derive(Default)]
#[repr(C)]
struct Lz4Preferences {
    frame: Lz4FrameInfo,
    level: c_int,
    auto_flush: c_uint,
    favor_decompression_speed: c_uint,
    reserved: [c_uint; 3],
}

/// `struct snappy_env` of librdkafka's `snappy.h`.
#[repr(C)]
struct SnappyEnv {
    hash_table: *mut c_void,
    scratch: *mut c_void,
    scratch_output: *mut c_void,
}

#[expect(unsafe_code, reason = "rdkafka does not bind the codecs")]
unsafe extern "C" {
    fn LZ4F_compressFrameBound(length: usize, preferences: *const Lz4Preferences) -> usize;
    fn LZ4F_compressFrame(
        output: *mut c_void,
        capacity: usize,
        input: *const c_void,
        length: usize,
        preferences: *const Lz4Preferences,
    ) -> usize;
    fn LZ4F_isError(result: usize) -> c_uint;
    fn rd_kafka_snappy_max_compressed_length(length: usize) -> usize;
    fn rd_kafka_snappy_init_env_sg(env: *mut SnappyEnv, with_scratch: bool) -> c_int;
    fn rd_kafka_snappy_compress_iov(
        env: *mut SnappyEnv,
        input: *const iovec,
        count: usize,
        length: usize,
        output: *mut iovec,
    ) -> c_int;
    fn rd_kafka_snappy_free_env(env: *mut SnappyEnv);
}

/// The size of `bytes` in the lz4 frame that librdkafka writes. Level 0 is the default.
#[expect(unsafe_code, reason = "rdkafka does not bind the codecs")]
pub(crate) fn lz4_size(bytes: &[u8], level: i32) -> Option<usize> {
    let preferences = Lz4Preferences {
        frame: Lz4FrameInfo {
            block_mode: LZ4_INDEPENDENT_BLOCKS,
            ..Lz4FrameInfo::default()
        },
        level,
        ..Lz4Preferences::default()
    };
    // SAFETY: both buffers have the stated lengths, and the library keeps no pointer.
    unsafe {
        let mut output = vec![0_u8; LZ4F_compressFrameBound(bytes.len(), &raw const preferences)];
        let size = LZ4F_compressFrame(
            output.as_mut_ptr().cast(),
            output.len(),
            bytes.as_ptr().cast(),
            bytes.len(),
            &raw const preferences,
        );
        (LZ4F_isError(size) == 0).then_some(size)
    }
}

/// The size of `bytes` after librdkafka's snappy compression.
#[expect(unsafe_code, reason = "rdkafka does not bind the codecs")]
pub(crate) fn snappy_size(bytes: &[u8]) -> Option<usize> {
    // The library counts the input in an `int`.
    c_int::try_from(bytes.len()).ok()?;
    let mut env = SnappyEnv {
        hash_table: null_mut(),
        scratch: null_mut(),
        scratch_output: null_mut(),
    };
    let input = iovec {
        iov_base: bytes.as_ptr().cast_mut().cast(),
        iov_len: bytes.len(),
    };
    // SAFETY: the input is only read, and the output has the capacity that the library asks for. A
    // failed initialization frees the environment itself; otherwise it is freed once, after its use.
    unsafe {
        let mut buffer = vec![0_u8; rd_kafka_snappy_max_compressed_length(bytes.len())];
        let mut output = iovec {
            iov_base: buffer.as_mut_ptr().cast(),
            iov_len: buffer.len(),
        };
        if rd_kafka_snappy_init_env_sg(&raw mut env, true) != 0 {
            return None;
        }
        let error = rd_kafka_snappy_compress_iov(
            &raw mut env,
            &raw const input,
            1,
            bytes.len(),
            &raw mut output,
        );
        rd_kafka_snappy_free_env(&raw mut env);
        (error == 0).then_some(output.iov_len)
    }
}
