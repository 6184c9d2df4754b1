//! A bank with transfers between accounts and reads of all balances. Operations span several accounts, so the history
//! is a single partition.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::model::{Class, Entry, Model};

/// A request to the bank.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum BankOp {
    /// Transfers money if the source account has sufficient funds.
    Transfer {
        /// The source account.
        from: u32,
        /// The destination account.
        to: u32,
        /// The amount.
        amount: u64,
    },
    /// Reads all balances.
    Read,
}

/// The result of a bank operation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum BankRet {
    /// The result of a transfer: whether there were sufficient funds.
    Moved(bool),
    /// The result of a read: every account's balance. A negative balance is a violation.
    Balances(BTreeMap<u32, i64>),
}

/// The model of a bank.
#[derive(Clone, Debug)]
pub struct Bank {
    initial: BTreeMap<u32, i64>,
    /// The sorted names, whose positions are the account numbers. Empty if the accounts are known by their numbers.
    names: Arc<[String]>,
    /// Shared by all copies, because the reader adds to it while a checker already holds its copy.
    unknown_accounts: Arc<Mutex<UnknownAccounts>>,
}

/// The names that reads returned although the bank has no such accounts. They are numbered after the bank's own.
#[derive(Debug, Default)]
struct UnknownAccounts {
    numbers: BTreeMap<String, u32>,
    names: BTreeMap<u32, String>,
}

/// Parses an account number. Other spellings such as `01` are refused, so that different names are different accounts.
fn canonical_number(name: &str) -> Option<u32> {
    name.parse::<u32>().ok().filter(|number| number.to_string() == name)
}

impl Bank {
    /// Creates a bank with exactly these accounts and initial balances, which must not be negative.
    pub fn new(initial: BTreeMap<u32, i64>) -> Bank {
        Bank { initial, names: Arc::default(), unknown_accounts: Arc::default() }
    }

    /// Creates a bank from balances by name. If all names are numbers, they become the account numbers.
    pub(crate) fn named(initial: BTreeMap<String, i64>) -> Bank {
        match initial.iter().map(|(name, balance)| Some((canonical_number(name)?, *balance))).collect() {
            Some(numbered) => Bank::new(numbered),
            None => Bank {
                initial: (0..).zip(initial.values().copied()).collect(),
                names: initial.into_keys().collect(),
                unknown_accounts: Arc::default(),
            },
        }
    }

    pub(crate) fn has_names(&self) -> bool {
        !self.names.is_empty()
    }

    pub(crate) fn number(&self, name: &str) -> Option<u32> {
        if !self.has_names() {
            return canonical_number(name);
        }
        self.names.binary_search_by(|known| known.as_str().cmp(name)).ok()?.try_into().ok()
    }

    /// Like [`Bank::number`], but also numbers an unknown name, so that the read which returned it is a violation.
    pub(crate) fn number_in_read(&self, name: &str) -> Option<u32> {
        let number = self.number(name);
        if number.is_some() || !self.has_names() {
            return number;
        }
        let mut unknown_accounts = self.unknown_accounts();
        let next = u32::try_from(self.names.len() + unknown_accounts.names.len()).ok()?;
        let number = *unknown_accounts.numbers.entry(name.to_owned()).or_insert(next);
        unknown_accounts.names.insert(number, name.to_owned());
        Some(number)
    }

    fn unknown_accounts(&self) -> MutexGuard<'_, UnknownAccounts> {
        self.unknown_accounts.lock()
    }

    pub(crate) fn name(&self, account: u32) -> String {
        let own = self.names.get(account as usize).cloned();
        own.or_else(|| self.unknown_accounts().names.get(&account).cloned())
            .unwrap_or_else(|| account.to_string())
    }

    pub(crate) fn by_name(&self, balances: &BTreeMap<u32, i64>) -> BTreeMap<String, i64> {
        balances.iter().map(|(account, balance)| (self.name(*account), *balance)).collect()
    }

    fn describe_account(&self, account: u32) -> String {
        if self.has_names() { format!("{:?}", self.name(account)) } else { account.to_string() }
    }

    /// Returns the initial balances.
    pub fn accounts(&self) -> &BTreeMap<u32, i64> {
        &self.initial
    }
}

impl Model for Bank {
    type State = BTreeMap<u32, i64>;
    type Op = BankOp;
    type Ret = BankRet;
    type Key = ();

    fn init(&self) -> BTreeMap<u32, i64> {
        self.initial.clone()
    }

    fn step(
        &self,
        state: &BTreeMap<u32, i64>,
        op: &BankOp,
        ret: Option<&BankRet>,
    ) -> Option<BTreeMap<u32, i64>> {
        match (op, ret) {
            (BankOp::Read, None) => Some(state.clone()),
            (BankOp::Read, Some(BankRet::Balances(read))) => (read == state).then(|| state.clone()),
            (BankOp::Transfer { from, to, amount }, None | Some(BankRet::Moved(_))) => {
                let mut next = state.clone();
                let left = next.get(from).and_then(|held| held.checked_sub_unsigned(*amount));
                let left = left.filter(|left| *left >= 0 && next.contains_key(to));
                if let Some(left) = left {
                    next.insert(*from, left);
                    next.entry(*to).and_modify(|held| *held = held.saturating_add_unsigned(*amount));
                }
                match ret {
                    Some(BankRet::Moved(moved)) if *moved != left.is_some() => None,
                    _ => Some(next),
                }
            }
            _ => None,
        }
    }

    fn class(&self, op: &BankOp, ret: Option<&BankRet>) -> Class {
        match (op, ret) {
            (BankOp::Read, _) | (_, Some(BankRet::Moved(false))) => Class::ReadOnly,
            _ => Class::General,
        }
    }

    fn opening(&self) -> Option<&BTreeMap<u32, i64>> {
        Some(&self.initial)
    }

    fn entry<'a>(&self, op: &'a BankOp, ret: Option<&'a BankRet>) -> Option<Entry<'a>> {
        Some(match (op, ret) {
            (BankOp::Transfer { from, to, amount }, None | Some(BankRet::Moved(true))) => {
                Entry::Moves { from: *from, to: *to, amount: *amount }
            }
            (BankOp::Transfer { from, amount, .. }, Some(BankRet::Moved(false))) => {
                Entry::Lacks { account: *from, amount: *amount }
            }
            (BankOp::Read, Some(BankRet::Balances(read))) => Entry::Shows(read),
            (BankOp::Read, None) => Entry::Nothing,
            _ => return None,
        })
    }

    fn describe(&self, op: &BankOp, ret: Option<&BankRet>) -> String {
        let request = match op {
            BankOp::Transfer { from, to, amount } => {
                format!(
                    "transfer {amount} from {} to {}",
                    self.describe_account(*from),
                    self.describe_account(*to)
                )
            }
            BankOp::Read => "read".to_owned(),
        };
        match ret {
            None => format!("{request} -> unknown"),
            Some(BankRet::Moved(moved)) => format!("{request} -> moved: {moved}"),
            Some(BankRet::Balances(balances)) => format!("{request} -> {}", self.describe_state(balances)),
        }
    }

    fn describe_state(&self, state: &BTreeMap<u32, i64>) -> String {
        if self.has_names() { format!("{:?}", self.by_name(state)) } else { format!("{state:?}") }
    }

    fn state_bytes(&self, state: &BTreeMap<u32, i64>) -> usize {
        state.len() * size_of::<(u32, i64)>()
    }
}
