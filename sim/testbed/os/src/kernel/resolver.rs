//! Name resolution. The name of each host resolves to its current address.

use std::ffi::CStr;
use std::net::Ipv4Addr;
use std::time::Duration;

use libc::{addrinfo, c_char, c_int, sockaddr_in};

use super::entry;

/// The duration of a lookup without faults.
const LOOKUP: Duration = Duration::from_micros(200);

type GetAddrInfo =
    unsafe extern "C" fn(*const c_char, *const c_char, *const addrinfo, *mut *mut addrinfo) -> c_int;

fn resolve(name: &str) -> Option<Ipv4Addr> {
    if let Some(address) = name.parse().ok().or((name == "localhost").then_some(Ipv4Addr::LOCALHOST)) {
        return Some(address);
    }
    // The answer is read first, so a slow lookup can return an outdated address.
    let (address, delay) = entry::with(|state| {
        let machine =
            state.hosts.iter().find(|machine| machine.name.eq_ignore_ascii_case(name.trim_end_matches('.')));
        (machine.map(|machine| machine.address), state.machine().conditions.lookup_delay)
    });
    std::thread::sleep(LOOKUP + Duration::from_nanos(delay));
    address
}

/// Overrides the libc function, whose safety contract it has.
#[unsafe(no_mangle)]
unsafe extern "C" fn getaddrinfo(
    name: *const c_char,
    service: *const c_char,
    hints: *const addrinfo,
    result: *mut *mut addrinfo,
) -> c_int {
    if super::current_host().is_none() {
        // SAFETY: The next definition of this symbol is libc's, which has this signature and the same contract.
        return unsafe {
            let real: Option<GetAddrInfo> =
                std::mem::transmute(libc::dlsym(libc::RTLD_NEXT, c"getaddrinfo".as_ptr()));
            real.map_or(libc::EAI_FAIL, |real| real(name, service, hints, result))
        };
    }
    // SAFETY: Each of these pointers is null or a C string.
    let [name, service] = [name, service]
        .map(|text| (!text.is_null()).then(|| unsafe { CStr::from_ptr(text) }.to_string_lossy()));
    let Some(address) = name.map_or(Some(Ipv4Addr::UNSPECIFIED), |name| resolve(&name)) else {
        return libc::EAI_NONAME;
    };
    let Ok(port) = service.map_or(Ok(0), |service| service.parse::<u16>()) else { return libc::EAI_SERVICE };
    // SAFETY: The entry and its address share one zeroed allocation, which is how glibc's `freeaddrinfo` expects them. `hints`
    // is null or valid, and `result` is writable.
    unsafe {
        let entry = libc::calloc(1, size_of::<addrinfo>() + size_of::<sockaddr_in>()).cast::<addrinfo>();
        if entry.is_null() {
            return libc::EAI_MEMORY;
        }
        let socket = entry.add(1).cast::<sockaddr_in>();
        ((*socket).sin_family, (*socket).sin_port) = (libc::AF_INET as u16, port.to_be());
        (*socket).sin_addr.s_addr = u32::from(address).to_be();
        ((*entry).ai_family, (*entry).ai_socktype) =
            (libc::AF_INET, hints.as_ref().map_or(0, |hints| hints.ai_socktype));
        ((*entry).ai_addr, (*entry).ai_addrlen) = (socket.cast(), size_of::<sockaddr_in>() as u32);
        result.write(entry);
    }
    0
}
