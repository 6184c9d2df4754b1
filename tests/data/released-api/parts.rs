//! The items that facade.rs re-exports.

pub mod catalogue {
    pub enum Fault { Crash, Delay { ms: u64 } }
    pub struct Message { pub id: u64 }
    pub const FAULTS: [Fault; 1] = [Fault::Crash];
}

pub mod store {
    pub const NAMES: &[&str] = &["a"];
    pub static LIMIT: u32 = 1;
    pub type Pair<T> = (T, u8);

    #[derive(Clone, Debug)]
    pub struct Options { pub size: u32, pub r#type: &'static [u8] }
    pub struct Id(pub u64);
    pub struct Marker;
    #[non_exhaustive]
    pub struct Report { pub count: usize }

    pub enum Reply<T> { Empty, Value(T), Moved { to: u64 } }
    #[non_exhaustive]
    pub enum Error { Full, Closed }

    pub struct Store<T: Clone> { items: Vec<T> }

    impl<T: Clone> Store<T> {
        pub fn find(&self, _key: &str) -> Option<&T> { None }
        pub fn name(&self) -> &str { loop {} }
        pub fn iter(&self) -> impl Iterator<Item = &T> + Send { std::iter::from_fn(|| None) }
        pub fn put<K: Into<String>>(&mut self, _key: K, _then: impl FnOnce(&T)) {}
        pub async fn flush(&self, _keys: &Vec<u8>) -> Result<(), Error> { loop {} }
    }

    impl Id {
        pub const FIRST: Self = Self(1);
        pub const fn get(&self) -> u64 { self.0 }
        pub fn label(&self, _prefix: &str) -> &str { "" }
        #[doc(hidden)]
        pub fn old_get(&self) -> u64 { self.0 }
        pub fn token(&self) -> private::Token { private::Token }
    }

    impl From<Id> for u64 { fn from(id: Id) -> u64 { id.0 } }
    impl std::str::FromStr for Id { type Err = Error; fn from_str(_: &str) -> Result<Id, Self::Err> { loop {} } }

    pub trait Observer: Send {
        fn see(&self, event: &str);
        fn is_active(&self) -> bool { true }
    }

    pub trait Machine: Clone {
        type Query: Send;
        const NAME: &'static str;
        fn read(&self, query: Self::Query) -> impl Future<Output = u8> + Send;
    }

    mod private {
        pub struct Token;
    }
}
