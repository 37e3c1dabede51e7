//! Decodes and encodes whole messages, in the version of a client's request.

use kafka_protocol::messages::{RequestHeader, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion};

use super::Request;

impl Request {
    pub(super) fn version(&self) -> i16 {
        i16::from_be_bytes([self.0[2], self.0[3]])
    }

    /// The encoded header and body.
    fn split<T: HeaderVersion>(&self) -> (&[u8], &[u8]) {
        let mut body = self.0.as_slice();
        RequestHeader::decode(&mut body, T::header_version(self.version())).unwrap();
        self.0.split_at(self.0.len() - body.len())
    }

    pub(super) fn body<T: Decodable + HeaderVersion>(&self) -> T {
        let (_, mut body) = self.split::<T>();
        T::decode(&mut body, self.version()).unwrap()
    }

    pub(super) fn with_body<T: Encodable + HeaderVersion>(&self, body: &T) -> Vec<u8> {
        let (header, _) = self.split::<T>();
        let mut frame = header.to_vec();
        body.encode(&mut frame, self.version()).unwrap();
        frame
    }

    pub(super) fn decode_response<T: Decodable + HeaderVersion>(&self, mut frame: &[u8]) -> T {
        ResponseHeader::decode(&mut frame, T::header_version(self.version())).unwrap();
        T::decode(&mut frame, self.version()).unwrap()
    }

    pub(super) fn encode_response<T: Encodable + HeaderVersion>(&self, body: &T) -> Vec<u8> {
        let correlation_id = i32::from_be_bytes(self.0[4..8].try_into().unwrap());
        let mut frame: Vec<u8> = Vec::new();
        ResponseHeader::default()
            .with_correlation_id(correlation_id)
            .encode(&mut frame, T::header_version(self.version()))
            .unwrap();
        body.encode(&mut frame, self.version()).unwrap();
        frame
    }
}
