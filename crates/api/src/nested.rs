//! Recursive messages: transactions nested in transactions.
//!
//! A member accepts thousands of levels ([`MESSAGE_LEVELS`]), which would overflow any thread's stack. A nested
//! transaction is therefore reachable only through [`Nested`], which grows the stack for callers that traverse it, and
//! for decoding, encoding, cloning, comparing, formatting and dropping.

use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::{Buf, BufMut};
use prost::encoding::{DecodeContext, WireType};
use prost::{DecodeError, Message};

use crate::limits::MESSAGE_LEVELS;
use crate::wire::take_field;
use crate::{Code, Status};

/// The stack that one level may use before the next check.
const STACK_RED_ZONE: usize = 256 * 1024;
/// The size of the new stack segment, allocated when less than the red zone remains.
const STACK_SEGMENT_BYTES: usize = 4 * 1024 * 1024;

/// Runs `f` with enough stack for one nesting level of any operation on messages.
pub fn with_enough_stack<R>(f: impl FnOnce() -> R) -> R {
    stacker::maybe_grow(STACK_RED_ZONE, STACK_SEGMENT_BYTES, f)
}

/// A message nested in one of its own type.
#[derive(Default)]
pub struct Nested<M: Default> {
    inner: M,
    /// The cached encoded length, or 0 if unknown. Each level encodes the length of everything below it, so without the
    /// cache, encoding would be quadratic in the depth.
    len: AtomicUsize,
}

impl<M: Default> Nested<M> {
    /// Calls `f` on the message, growing the stack if needed.
    pub fn enter<'a, R>(&'a self, f: impl FnOnce(&'a M) -> R) -> R {
        with_enough_stack(|| f(&self.inner))
    }

    /// As [`Nested::enter`], but mutable. Invalidates the cached length.
    pub fn enter_mut<'a, R>(&'a mut self, f: impl FnOnce(&'a mut M) -> R) -> R {
        *self.len.get_mut() = 0;
        with_enough_stack(|| f(&mut self.inner))
    }

    pub fn into_inner(mut self) -> M {
        std::mem::take(&mut self.inner)
    }
}

impl<M: Default> From<M> for Nested<M> {
    fn from(message: M) -> Nested<M> {
        Nested {
            inner: message,
            len: AtomicUsize::new(0),
        }
    }
}

impl<M: Default> Drop for Nested<M> {
    fn drop(&mut self) {
        let inner = std::mem::take(&mut self.inner);
        with_enough_stack(|| drop(inner));
    }
}

impl<M: Clone + Default> Clone for Nested<M> {
    fn clone(&self) -> Nested<M> {
        self.enter(|inner| inner.clone().into())
    }
}

impl<M: PartialEq + Default> PartialEq for Nested<M> {
    fn eq(&self, other: &Nested<M>) -> bool {
        self.enter(|inner| *inner == other.inner)
    }
}

impl<M: fmt::Debug + Default> fmt::Debug for Nested<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.enter(|inner| inner.fmt(f))
    }
}

impl<M: Message + Default> Message for Nested<M> {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        self.enter(|inner| inner.encode_raw(buf));
    }

    /// Resets prost's recursion limit of 100 levels. It protects the stack, which `enter_mut` grows instead.
    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        _: DecodeContext,
    ) -> Result<(), DecodeError> {
        self.enter_mut(|inner| inner.merge_field(tag, wire_type, buf, DecodeContext::default()))
    }

    fn encoded_len(&self) -> usize {
        match self.len.load(Relaxed) {
            0 => {
                let len = self.enter(Message::encoded_len);
                self.len.store(len, Relaxed);
                len
            }
            len => len,
        }
    }

    fn clear(&mut self) {
        self.enter_mut(Message::clear);
    }
}

/// Rejects a transaction that is nested deeper than every 3.7 member can decode. It checks the encoded bytes, because a
/// decoded level takes many times its encoded size. Call it only at the API: Raft log entries have already passed it.
///
/// # Errors
/// The transaction is too deep. The message is Go's.
pub fn check_depth(txn: &[u8]) -> Result<(), Status> {
    match is_too_deep(txn) {
        true => {
            let text = "grpc: error unmarshalling request: proto: exceeded maximum recursion depth";
            Err(Status::new(Code::Internal, text))
        }
        false => Ok(()),
    }
}

/// Returns false for malformed input, which the decoder rejects later.
fn is_too_deep(txn: &[u8]) -> bool {
    #[derive(Clone, Copy)]
    enum Message {
        Txn,
        Op,
    }
    // In the Raft log, the enclosing request takes one more level. etcd's API does not allow for that, and its members
    // then crash.
    let max_depth = MESSAGE_LEVELS - 1;
    // Each level takes at least two bytes: a tag and a length.
    if txn.len() / 2 < max_depth {
        return false;
    }
    let mut stack = vec![(Message::Txn, txn)];
    while let Some((message, rest)) = stack.last_mut() {
        if rest.is_empty() {
            stack.pop();
            continue;
        }
        let message = *message;
        let Some(field) = take_field(rest) else { return false };
        let inner = match (message, field.tag) {
            (Message::Txn, 2 | 3) => Some(Message::Op),
            (Message::Op, 4) => Some(Message::Txn),
            (Message::Txn, 1) | (Message::Op, 1..=3) => None,
            _ => continue,
        };
        let Some(value) = field.bytes else { continue };
        if stack.len() == max_depth {
            return true;
        }
        stack.extend(inner.map(|inner| (inner, value)));
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pb::etcdserverpb::request_op::Request;
    use crate::pb::etcdserverpb::{PutRequest, RequestOp, TxnRequest};

    fn txn_with(request: Request) -> TxnRequest {
        TxnRequest {
            success: vec![RequestOp { request: Some(request) }],
            ..TxnRequest::default()
        }
    }

    /// A put inside `levels` transactions.
    fn nested(levels: usize) -> TxnRequest {
        (1..levels).fold(txn_with(Request::RequestPut(PutRequest::default())), |txn, _| {
            txn_with(Request::RequestTxn(txn.into()))
        })
    }

    #[test]
    fn the_deepest_transaction_fits_a_small_stack() {
        let small = std::thread::Builder::new().stack_size(512 * 1024);
        let done = small.spawn(|| {
            let txn = nested(4_999);
            let bytes = txn.encode_to_vec();
            assert!(!is_too_deep(&bytes));
            let read = TxnRequest::decode(&bytes[..]).unwrap();
            assert!(read == txn.clone());
            assert!(format!("{read:?}").len() > 4_999);
            let deeper = txn_with(Request::RequestTxn(txn.into()));
            assert!(check_depth(&deeper.encode_to_vec()).is_err());
        });
        done.unwrap().join().unwrap();
    }

    #[test]
    fn mutation_invalidates_the_cached_length() {
        let mut txn = nested(3);
        let before = txn.encode_to_vec();
        let Some(Request::RequestTxn(inner)) = &mut txn.success[0].request else {
            unreachable!()
        };
        inner.enter_mut(|txn| {
            let Some(Request::RequestTxn(inner)) = &mut txn.success[0].request else {
                unreachable!()
            };
            inner.enter_mut(|txn| txn.success.clear());
        });
        let after = txn.encode_to_vec();
        assert!(after.len() < before.len());
        assert!(TxnRequest::decode(&after[..]).unwrap() == txn);
    }

    #[test]
    fn wide_transactions_are_not_too_deep() {
        let mut wide = nested(10);
        wide.success = vec![wide.success[0].clone(); 10_000];
        assert!(!is_too_deep(&wide.encode_to_vec()));
    }
}
