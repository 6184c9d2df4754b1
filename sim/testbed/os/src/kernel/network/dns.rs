//! The DNS server of a host with an image, for the programs that do not read `/etc/hosts`. It has Docker's address.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use super::Network;

pub(super) const SERVER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11)), 53);
const HEADER_BYTES: usize = 12;
/// The type and the class of a question for IPv4 addresses.
const ADDRESSES: [u8; 4] = [0, 1, 0, 1];
/// The start of an answer: a pointer to the question's name, the type, the class, a lifetime of 1 s, and the length of an address.
const RECORD: [u8; 12] = [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 1, 0, 4];
/// This many answers fit into 512 bytes with any question.
const ANSWERS_MAX: usize = 15;
const NO_SUCH_NAME: u8 = 3;

impl Network {
    pub(super) fn answer_query(&self, query: &[u8]) -> Option<Vec<u8>> {
        answer(query, |name| {
            let has_name =
                |host: &usize| self.machine(*host).names.iter().any(|it| it.eq_ignore_ascii_case(name));
            let local = name.eq_ignore_ascii_case("localhost").then_some(Ipv4Addr::LOCALHOST);
            self.hosts().filter(has_name).map(|host| self.ipv4_address(host)).chain(local).collect()
        })
    }
}

/// Returns `None` unless the message is a standard query with one question (RFC 1035).
fn answer(query: &[u8], look_up: impl Fn(&str) -> Vec<Ipv4Addr>) -> Option<Vec<u8>> {
    let header = query.get(..HEADER_BYTES).filter(|it| it[2] & 0xf8 == 0 && it[4] == 0 && it[5] == 1)?;
    let (mut labels, mut end) = (Vec::<String>::new(), HEADER_BYTES);
    while let length @ 1.. = usize::from(*query.get(end)?) {
        labels.push(String::from_utf8_lossy(query.get(end + 1..end + 1 + length)?).into_owned());
        end += 1 + length;
    }
    let (question, name) = (query.get(HEADER_BYTES..end + 1 + ADDRESSES.len())?, labels.join("."));
    let mut addresses = look_up(&name);
    let code = if addresses.is_empty() { NO_SUCH_NAME } else { 0 };
    addresses.truncate(if question.ends_with(&ADDRESSES) { ANSWERS_MAX } else { 0 });
    // The flags mark an authoritative response from a server that offers recursion.
    let mut reply: Vec<u8> = vec![header[0], header[1], 0x84 | (header[2] & 1), 0x80 | code];
    reply.extend_from_slice(&[0, 1, 0, addresses.len() as u8, 0, 0, 0, 0]);
    reply.extend_from_slice(question);
    for address in addresses {
        reply.extend_from_slice(&RECORD);
        reply.extend_from_slice(&address.octets());
    }
    Some(reply)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ambient::split_mix;

    #[test]
    fn corrupted_query_is_ignored_or_answered_with_its_id_and_question() {
        let query = b"\x12\x34\x01\0\0\x01\0\0\0\0\0\0\x02db\x03lan\0\0\x01\0\x01";
        let look_up = |name: &str| Vec::from_iter((name == "db.lan").then_some(Ipv4Addr::new(10, 0, 0, 7)));
        assert!(answer(query, look_up).is_some_and(|it| it[7] == 1 && it.ends_with(&[10, 0, 0, 7])));
        let mut state = 1;
        for _ in 0..5_000 {
            let (mut query, [place, byte, cut]) =
                (query.to_vec(), [(); 3].map(|()| split_mix(&mut state) as usize));
            let length = query.len();
            query[place % length] = byte as u8;
            query.truncate(cut % (4 * length));
            let Some(reply) = answer(&query, look_up) else { continue };
            let question = &reply[HEADER_BYTES..reply.len() - usize::from(reply[7]) * (RECORD.len() + 4)];
            assert!(reply[..2] == query[..2] && query[HEADER_BYTES..].starts_with(question), "{query:?}");
        }
    }
}
