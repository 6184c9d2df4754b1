//! The conversion of arguments to keys and values.

use std::borrow::Cow;

use bytes::{Bytes, BytesMut};

/// A key, a value or a prefix: a string or a sequence of bytes.
///
/// Borrowed data is copied. An owned buffer such as a `String`, a `Vec<u8>` or [`Bytes`] is used without a copy. Unlike
/// `Into<Bytes>`, this trait accepts references of any lifetime.
pub trait IntoBytes {
    /// Performs the conversion.
    fn into_bytes(self) -> Bytes;
}

impl<T: AsRef<[u8]> + ?Sized> IntoBytes for &T {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(self.as_ref())
    }
}

impl<const N: usize> IntoBytes for [u8; N] {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(&self)
    }
}

macro_rules! owned_buffers {
    ($($buffer:ty),+) => {$(
        impl IntoBytes for $buffer {
            fn into_bytes(self) -> Bytes {
                self.into()
            }
        }
    )+};
}

owned_buffers!(Bytes, BytesMut, String, Vec<u8>, Box<[u8]>);

impl IntoBytes for Cow<'_, str> {
    fn into_bytes(self) -> Bytes {
        self.into_owned().into()
    }
}

impl IntoBytes for Cow<'_, [u8]> {
    fn into_bytes(self) -> Bytes {
        self.into_owned().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn into_bytes_reuses_owned_buffers() {
        fn is_reused(buffer: impl IntoBytes + AsRef<[u8]>) -> bool {
            let before = buffer.as_ref().as_ptr();
            buffer.into_bytes().as_ptr() == before
        }
        let text = String::from("key");
        assert!(is_reused(text.clone()) && is_reused(text.as_bytes().to_vec()));
        assert!(is_reused(Bytes::from(text.clone())) && is_reused(Cow::<[u8]>::Owned(vec![1])));
        assert!(!is_reused(&text));
    }
}
