//! The stack of subsystems. Each one owns the one below it, and calls its methods as its own. It cannot reach the private
//! state of that one, or anything above itself.

use std::any::{Any, TypeId};

/// A subsystem, with those below it.
pub(crate) trait Layer: Any {
    fn layer(&mut self, wanted: TypeId) -> Option<&mut dyn Any>;
}

impl dyn Layer {
    /// The subsystem of a type, which must be this one or lie below it.
    #[inline]
    pub fn get<L: Layer>(&mut self) -> &mut L {
        self.layer(TypeId::of::<L>())
            .and_then(<dyn Any>::downcast_mut)
            .expect("the subsystem is in the stack")
    }
}

/// Declares that a subsystem has the one below it in a field.
macro_rules! rests_on {
    ($upper:ty, $field:ident: $lower:ty) => {
        impl std::ops::Deref for $upper {
            type Target = $lower;

            #[inline(always)]
            fn deref(&self) -> &$lower {
                &self.$field
            }
        }

        impl std::ops::DerefMut for $upper {
            #[inline(always)]
            fn deref_mut(&mut self) -> &mut $lower {
                &mut self.$field
            }
        }

        impl $crate::kernel::layer::Layer for $upper {
            #[inline]
            fn layer(&mut self, wanted: std::any::TypeId) -> Option<&mut dyn std::any::Any> {
                if wanted == std::any::TypeId::of::<Self>() {
                    Some(self)
                } else {
                    $crate::kernel::layer::Layer::layer(&mut self.$field, wanted)
                }
            }
        }
    };
}
pub(crate) use rests_on;
