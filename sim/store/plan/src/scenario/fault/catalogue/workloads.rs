//! The workloads that join or replace the default clients. `mod.rs` explains an entry.

macro_rules! workloads { ($next:ident $($rest:ident)*; $($earlier:tt)*) => { $next! { $($rest)*; $($earlier)* Workload {
    142: "client.idle" ClientIdle {
        about: "start a further client that reads after a long pause, or over a slow link",
        ends: Ends::Immediately,
        rules: Rules { drawn: "mean_interval_ms = [200, 600]", ..CLUSTER_WIDE },
        // It also writes through each node's gateway, which keeps its session.
        impact: Impact::Nobody,
        invalidates: [RESOURCE_IDLE],
        describe: |_| "a further client connects, and reads later".to_owned(),
    }
    193: "client.bulk" ClientBulk {
        about: "start a further client that loads some keys, and then counts and deletes them by their prefix",
        ends: Ends::Immediately,
        rules: Rules { drawn: "mean_interval_ms = [300, 800]", oracles: |_| &[KV_PREFIX_DELETION], ..CLUSTER_WIDE },
        // Its writes come in bursts, and gateways keep their sessions.
        impact: Impact::ClientsPermanently,
        invalidates: [RESOURCE_IDLE],
        describe: |_| "a further client loads keys, and deletes them by their prefix".to_owned(),
    }
    37: "client.gateway" ClientGateway {
        about: "switch the client to the typed gRPC API, behind a round-robin load balancer over all nodes",
        parameters: {
            watched_keys: u64 @ 10 = Parameter {
                key: "watched_keys",
                about: "The number of keys that each client watches.",
                bounds: 0..=1_000,
                default: Setting::Fixed(8),
            };
        },
        ends: Ends::Immediately,
        rules: Rules {
            drawn: "mean_interval_ms = 200",
            is_opt_in: true,
            oracles: |_| &[GATEWAY_ERROR_CODE, GATEWAY_IDEMPOTENCY, GATEWAY_WATCH_ORDER, GATEWAY_WATCH_LIVENESS],
            ..CLIENTS
        },
        // These clients keep their connections and long polls.
        impact: Impact::Nobody,
        invalidates: [RESOURCE_IDLE],
        describe: |target| {
            format!("a load balancer takes over the requests of {target} (watched keys: {watched_keys})")
        },
        simpler: [
            Action::ClientGateway { watched_keys: 0 },
            Action::ClientGateway { watched_keys: watched_keys / 2 },
        ],
    }
    70: "client.api" ClientApi {
        about: "switch the client to the whole API with awkward inputs, and set small limits on all nodes",
        parameters: {
            key_bytes_max: u64 @ 10 = Parameter {
                key: "key_bytes_max",
                about: "The nodes' limit for the size of a key, for the whole run.",
                bounds: 8..=4_096,
                default: Setting::Fixed(16),
            };
            value_bytes_max: u64 @ 4 = Parameter {
                key: "value_bytes_max",
                about: "The nodes' limit for the size of a value, for the whole run.",
                bounds: 16..=1_048_576,
                default: Setting::Fixed(48),
            };
            session_window: u64 @ 12 = Parameter {
                key: "session_window",
                about: "The number of writes that one session may have in flight, for the whole run.",
                bounds: 1..=1_024,
                default: Setting::Fixed(4),
            };
            requests_per_second: u64 @ 5 = Parameter {
                key: "requests_per_second",
                about: "The per-client rate limit of the nodes of a standalone group, for the whole run; 0 means none.",
                bounds: 0..=1_000,
                default: Setting::Fixed(0),
            };
        },
        ends: Ends::Immediately,
        rules: Rules { drawn: "mean_interval_ms = 200\nkey_bytes_max = [8, 20]\nvalue_bytes_max = [16, 64]\nsession_window = { choices = [1, 2, 64] }", ..API_CLIENTS },
        // These clients misuse sessions on purpose, and kv.model checks those instead.
        impact: Impact::ClientsPermanently,
        invalidates: [RESOURCE_SESSIONS, RESOURCE_IDLE],
        describe: |target| {
            let rate = if requests_per_second == 0 { "no".to_owned() } else { format!("{requests_per_second} requests per second as the") };
            format!(
                "the whole API is used by {target}, with keys of up to {key_bytes_max} and values of up to {value_bytes_max} bytes, \
                 a session window of {session_window}, and {rate} rate limit"
            )
        },
        simpler: [Action::ClientApi { key_bytes_max, value_bytes_max, session_window, requests_per_second: 0 }],
    }
    71: "client.application" ClientApplication {
        about: "switch the client to the commands of a custom state machine, which the group runs for the whole run",
        ends: Ends::Immediately,
        rules: Rules { requires: &[StandaloneGroup], ..API_CLIENTS },
        impact: Impact::ClientsPermanently,
        invalidates: [RESOURCE_SESSIONS, RESOURCE_IDLE],
        describe: |target| format!("a custom state machine serves {target}"),
    }
    72: "client.transactions" ClientTransactions {
        about: "make the client also use transactions, leases, locks and prefix watches",
        parameters: {
            events_max: u64 @ 10 = Parameter {
                key: "events_max",
                about: "The number of events that each shard keeps, for the whole run; 0 means the default.",
                bounds: 0..=8_192,
                default: Setting::Fixed(0),
            };
            #[serde(default)]
            lock_contenders: u64 @ 5 = Parameter {
                key: "lock_contenders",
                about: "Unless it is 0, c1 takes the lock as release 0.1.3 does, while this many callers keep the lock's queue busy.",
                bounds: 0..=8,
                default: Setting::Fixed(0),
            };
        },
        ends: Ends::Immediately,
        rules: Rules { drawn: "mean_interval_ms = 300\nevents_max = { choices = [0, 2, 16] }", is_opt_in: true, oracles: |_| &[TXN_SERIALIZABLE, TXN_LOCKS_END, LEASE_NOT_EARLY, LEASE_EXPIRES, WATCH_EVENTS, VERSION_RISES], ..CLIENTS },
        // These clients keep their connections and long polls.
        impact: Impact::Nobody,
        invalidates: [RESOURCE_IDLE],
        describe: |target| {
            let locks = (lock_contenders > 0).then(|| format!(", and locks as in release 0.1.3 against {lock_contenders} contenders"));
            let events = (events_max > 0).then(|| format!(", and shards keep {events_max} events"));
            format!("transactions, leases and prefix watches are used by {target}{}{}", locks.unwrap_or_default(), events.unwrap_or_default())
        },
        simpler: [
            Action::ClientTransactions { events_max: 0, lock_contenders },
            Action::ClientTransactions { events_max, lock_contenders: 0 },
        ],
    }
} } } }

pub(super) use workloads;
