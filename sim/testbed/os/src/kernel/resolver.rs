//! Name resolution for the threads in this process. The name of each host resolves to its current address.

use std::ffi::CStr;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use libc::{addrinfo, c_char, c_int, c_void};

use super::entry;
use super::network::{self, loopback};

/// The duration of a lookup without faults.
const LOOKUP: Duration = Duration::from_micros(200);

/// Returns the addresses of a name. A host's IPv6 address is returned only if `family` asks for it.
fn resolve(name: Option<&str>, family: c_int, flags: c_int) -> Vec<IpAddr> {
    let mut addresses = match name.map(|name| (name, name.parse())) {
        None if flags & libc::AI_PASSIVE != 0 => {
            vec![Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()]
        }
        Some((_, Ok(address))) => vec![address],
        Some(_) if flags & libc::AI_NUMERICHOST != 0 => Vec::new(),
        None | Some(("localhost", _)) => vec![loopback(false), loopback(true)],
        Some((name, _)) => {
            // The answer is read first, so a slow lookup can return an outdated address.
            let (address, delay) = entry::with(|state| {
                let host = state.hosts().find(|host| {
                    state
                        .machine(*host)
                        .names
                        .iter()
                        .any(|it| it.eq_ignore_ascii_case(name.trim_end_matches('.')))
                });
                let own = state.host();
                state.trace(super::Event::LookedUp(own));
                (
                    host.map(|host| state.address(host, family == libc::AF_INET6)),
                    state.machine(state.host()).conditions.lookup_delay,
                )
            });
            std::thread::sleep(LOOKUP + Duration::from_nanos(delay));
            address.into_iter().collect()
        }
    };
    addresses.retain(|address| family == libc::AF_UNSPEC || address.is_ipv6() == (family == libc::AF_INET6));
    addresses
}

/// Allocates `header` zeroed bytes followed by `rest`, for libc to free.
fn allocate(header: usize, rest: &[u8]) -> *mut u8 {
    // SAFETY: The allocation is as large as both parts together.
    unsafe {
        let start = libc::calloc(1, header + rest.len()).cast::<u8>();
        assert!(!start.is_null(), "out of memory");
        start.add(header).copy_from_nonoverlapping(rest.as_ptr(), rest.len());
        start
    }
}

/// The address of libc's own definition of a function.
fn original(name: &CStr) -> *mut c_void {
    // SAFETY: The name is a C string.
    unsafe { libc::dlsym(libc::RTLD_NEXT, name.as_ptr()) }
}

/// Overrides the libc function, whose safety contract it has.
#[unsafe(no_mangle)]
unsafe extern "C" fn getaddrinfo(
    name: *const c_char,
    service: *const c_char,
    hints: *const addrinfo,
    result: *mut *mut addrinfo,
) -> c_int {
    type Original =
        unsafe extern "C" fn(*const c_char, *const c_char, *const addrinfo, *mut *mut addrinfo) -> c_int;
    if super::current_host().is_none() {
        // SAFETY: libc's function has this signature and the same contract.
        return unsafe {
            let real = std::mem::transmute::<*mut c_void, Option<Original>>(original(c"getaddrinfo"));
            real.map_or(libc::EAI_FAIL, |real| real(name, service, hints, result))
        };
    }
    // SAFETY: Each of these pointers is null or a C string.
    let [name, service] = [name, service]
        .map(|text| (!text.is_null()).then(|| unsafe { CStr::from_ptr(text) }.to_string_lossy()));
    // SAFETY: `hints` is null or valid.
    let (family, kind, flags) =
        unsafe { hints.as_ref() }.map_or((0, 0, 0), |it| (it.ai_family, it.ai_socktype, it.ai_flags));
    let addresses = resolve(name.as_deref(), family, flags);
    let Ok(port) = service.map_or(Ok(0), |service| service.parse::<u16>()) else { return libc::EAI_SERVICE };
    let mut next = std::ptr::null_mut();
    for address in addresses.into_iter().rev() {
        let kinds = [(libc::SOCK_DGRAM, libc::IPPROTO_UDP), (libc::SOCK_STREAM, libc::IPPROTO_TCP)];
        for (kind, protocol) in kinds.into_iter().filter(|it| kind == 0 || kind == it.0) {
            let socket = network::encode((address, port).into());
            let entry = allocate(size_of::<addrinfo>(), &socket).cast::<addrinfo>();
            // SAFETY: The entry and its address share one allocation, which is how glibc's `freeaddrinfo` expects them.
            unsafe {
                (*entry).ai_family = if address.is_ipv6() { libc::AF_INET6 } else { libc::AF_INET };
                ((*entry).ai_socktype, (*entry).ai_protocol, (*entry).ai_next) = (kind, protocol, next);
                ((*entry).ai_addr, (*entry).ai_addrlen) = (entry.add(1).cast(), socket.len() as u32);
                if let Some(name) = name.as_deref().filter(|_| flags & libc::AI_CANONNAME != 0) {
                    (*entry).ai_canonname = allocate(0, &[name.as_bytes(), &[0]].concat()).cast();
                }
            }
            next = entry;
        }
    }
    // SAFETY: `result` is writable.
    unsafe { result.write(next) };
    if next.is_null() { libc::EAI_NONAME } else { 0 }
}
