//! Tests of the message log's contract with gateways. Each case has its own log, which two gateways
//! use.

#[cfg(test)]
mod queues;

#[cfg(test)]
mod event_log {
    use std::collections::{BTreeMap, BTreeSet};
    use std::sync::Arc;
    use std::sync::atomic::AtomicUsize;
    use std::sync::atomic::Ordering::SeqCst;
    use std::time::Duration;

    use hearth_controller::raft::storage::{MachineStorage, Storage};
    use hearth_core::error::{ErrorCode, Result};
    use hearth_core::events::{EventDetails, FunctionKey};
    use hearth_core::ids::{NodeId, UnixMs};
    use hearth_core::limits::ASYNC_REQUEST_MAX_BYTES;
    use hearth_core::messages::{LeaseId, MessageChange, MessageStep};
    use hearth_lambda::events::log::{
        self, EventGroup, EventLog as _, LeaseQuery, LeasedEvent, NewEvent,
    };
    use hearth_lambda::events::retry::{CompletionCondition, EventDecision};
    use hearth_node::NodeEnv;
    use hearth_node::grpc::ClusterIdentity;
    use hearth_routing::{ControllerClient, Dialer, MessageLog};

    /// The timeout for each step that a test expects to happen. It is generous, so that only a failing
    /// test reaches it.
    pub(crate) const WAIT: Duration = Duration::from_secs(30);
    /// How long a test waits to confirm that the log does not hand out an event.
    const MOMENT: Duration = Duration::from_millis(300);
    const LONG: Duration = Duration::from_secs(60);
    /// The shortest lease that the log allows.
    const SHORT: Duration = Duration::from_secs(1);

    /// A test's handle to a message log that has a single group.
    #[derive(Clone, Debug)]
    pub(crate) struct TestLog {
        pub(crate) log: MessageLog,
        group: Arc<dyn EventGroup>,
    }

    impl TestLog {
        async fn append(&self, event: NewEvent) -> Result<()> {
            self.log.append(event).await
        }

        async fn lease(&self, want: LeaseQuery) -> Result<Vec<LeasedEvent>> {
            Ok(self.group.lease(want).await?.events)
        }

        async fn settle(&self, settlements: &[MessageChange]) -> Result<()> {
            self.group.change(settlements).await.map(drop)
        }

        async fn renew(&self, leases: &[LeaseId], time: Duration) -> Result<Vec<bool>> {
            let until = UnixMs(now().0 + u64::try_from(time.as_millis()).unwrap());
            let longer = leases.iter().map(|lease| MessageChange {
                lease: *lease,
                step: MessageStep::Hold { until },
            });
            self.group.change(&longer.collect::<Vec<_>>()).await
        }
    }

    /// Two gateways' handles to the same message log.
    pub(crate) struct GatewayLogs {
        pub(crate) one: TestLog,
        pub(crate) other: TestLog,
    }

    /// A timeout that is long enough for two leader elections on a busy host.
    const TIMEOUT: Duration = Duration::from_secs(20);
    const CLUSTER: &str = "test";

    pub(crate) async fn with_controller<F: Future<Output = ()>>(
        case: impl FnOnce(GatewayLogs) -> F,
    ) {
        with_controller_on(Arc::new(MachineStorage), &["127.0.0.1"], case).await;
    }

    /// Runs a case with one controller, which the gateways know under each of the names in `hosts`.
    pub(crate) async fn with_controller_on<F: Future<Output = ()>>(
        storage: Arc<dyn Storage>,
        hosts: &[&str],
        case: impl FnOnce(GatewayLogs) -> F,
    ) {
        let dir = tempfile::tempdir().unwrap();
        let name = "controller-1:1".to_owned();
        let mut options = hearth_controller::Options {
            cluster_id: CLUSTER.into(),
            listen: "127.0.0.1:0".into(),
            advertise: name.clone(),
            admin_listen: "127.0.0.1:0".into(),
            data_dir: dir.path().join("data"),
            peers: BTreeMap::from([(1, name)]),
            ..hearth_controller::Options::default()
        };
        options.messages.groups = 1;
        let node_env = NodeEnv::system();
        let controller = hearth_controller::start_on(options, node_env.clone(), storage);
        let controller = controller.await.unwrap();
        let log = async |gateway| {
            let dialer = Dialer::new(
                Arc::clone(&node_env.net),
                ClusterIdentity::known(CLUSTER).unwrap(),
            );
            let port = controller.addr.port();
            let addrs = Vec::from_iter(hosts.iter().map(|host| format!("{host}:{port}")));
            let controllers = ControllerClient::new(&addrs, &dialer, &node_env, TIMEOUT).unwrap();
            let log = MessageLog::new(Arc::new(controllers), NodeId(gateway), TIMEOUT);
            let group = log::groups(&log).await.unwrap().remove(0);
            TestLog { log, group }
        };
        let (one, other) = (log(201).await, log(202).await);
        // Wait until a leader is elected, because a request cannot wait for events while no leader is
        // known.
        let elected = async {
            while one.lease(want(1, LONG, Duration::ZERO)).await.is_err() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let elected = tokio::time::timeout(TIMEOUT, elected).await;
        elected.expect("the controller leads the message log");
        case(GatewayLogs { one, other }).await;
        controller.shutdown().await.unwrap();
    }

    fn now() -> UnixMs {
        UnixMs(NodeEnv::system().clock.unix_ms())
    }

    fn key(function: &str) -> FunctionKey {
        FunctionKey {
            account: "123456789012".parse().unwrap(),
            function: function.parse().unwrap(),
        }
    }

    fn event(function: &str, request_id: &str) -> NewEvent {
        NewEvent {
            request_id: request_id.to_owned(),
            function: key(function),
            details: EventDetails::default(),
            payload: format!("payload of {request_id}").into(),
        }
    }

    fn want(count: u32, lease: Duration, wait: Duration) -> LeaseQuery {
        LeaseQuery {
            count,
            lease,
            wait,
            skip: BTreeSet::new(),
        }
    }

    /// Returns the next due event, which must arrive.
    async fn next(log: &TestLog, lease: Duration) -> LeasedEvent {
        let started = tokio::time::timeout(WAIT, async {
            loop {
                let leased = log.lease(want(1, lease, SHORT)).await.unwrap();
                if let Some(event) = leased.into_iter().next() {
                    return event;
                }
            }
        });
        started.await.expect("an event is due")
    }

    /// Whether the log has nothing to lease for a moment.
    async fn is_idle(log: &TestLog) -> bool {
        log.lease(want(10, LONG, MOMENT)).await.unwrap().is_empty()
    }

    fn settlement(event: &LeasedEvent, decision: EventDecision) -> MessageChange {
        MessageChange {
            lease: event.lease,
            step: decision.step(),
        }
    }

    fn succeeded(event: &LeasedEvent) -> MessageChange {
        let decision = EventDecision::Deliver {
            condition: CompletionCondition::Success,
            burns_attempt: true,
        };
        settlement(event, decision)
    }

    async fn an_event_is_kept_once_for_each_request_id(logs: GatewayLogs) {
        for log in [&logs.one, &logs.other, &logs.one] {
            log.append(event("f", "r")).await.unwrap();
        }
        let mut other = event("f", "r");
        other.payload = "another".into();
        let taken = logs.one.append(other).await.unwrap_err();
        assert_eq!(taken.code, ErrorCode::AlreadyExists, "{taken}");
        let leased = next(&logs.other, LONG).await;
        assert_eq!(leased.payload, "payload of r");
        assert_eq!(leased.entry.progress.attempts, 1);
        logs.other.settle(&[succeeded(&leased)]).await.unwrap();
        logs.one.append(event("f", "r")).await.unwrap();
        assert!(is_idle(&logs.one).await, "it has been run");
    }

    async fn an_event_of_the_largest_size_is_kept(logs: GatewayLogs) {
        let mut large = event("f", "r");
        large.payload = vec![b'1'; ASYNC_REQUEST_MAX_BYTES].into();
        logs.one.append(large.clone()).await.unwrap();
        assert!(next(&logs.other, LONG).await.payload == large.payload);
    }

    async fn a_retry_is_due_at_its_time(logs: GatewayLogs) {
        logs.one.append(event("f", "r")).await.unwrap();
        for (burns_attempt, attempts) in [(false, 1), (true, 2)] {
            let leased = next(&logs.one, LONG).await;
            let at = UnixMs(now().0 + 500);
            let decision = EventDecision::RetryAt { at, burns_attempt };
            let retry = settlement(&leased, decision);
            logs.one.settle(&[retry]).await.unwrap();
            let again = next(&logs.other, LONG).await;
            assert!(now() >= at, "it was not due before");
            assert_eq!(again.entry.progress.attempts, attempts);
            let decision = EventDecision::RetryAt {
                at: now(),
                burns_attempt: false,
            };
            let retry = settlement(&again, decision);
            logs.other.settle(&[retry]).await.unwrap();
        }
    }

    async fn an_event_comes_again_when_its_lease_is_over(logs: GatewayLogs) {
        logs.one.append(event("f", "r")).await.unwrap();
        let lost = next(&logs.one, SHORT).await;
        let again = next(&logs.other, LONG).await;
        assert_eq!(again.entry.progress.attempts, 2, "it may have run");
        assert!(again.lease.epoch > lost.lease.epoch);
        // The first dispatcher's lease has expired, so its renewal and its settlement are too late.
        assert_eq!(
            logs.one.renew(&[lost.lease], LONG).await.unwrap(),
            [false],
            "the lease is another one's"
        );
        let decision = EventDecision::RetryAt {
            at: now(),
            burns_attempt: true,
        };
        logs.one
            .settle(&[settlement(&lost, decision)])
            .await
            .unwrap();
        assert!(is_idle(&logs.one).await, "it is not due because of that");
        // The second dispatcher's settlement is accepted, but only once.
        assert_eq!(
            logs.other.renew(&[again.lease], LONG).await.unwrap(),
            [true]
        );
        for _ in 0..2 {
            logs.other.settle(&[succeeded(&again)]).await.unwrap();
        }
        assert_eq!(
            logs.other.renew(&[again.lease], LONG).await.unwrap(),
            [false]
        );
    }

    async fn a_renewed_lease_is_held(logs: GatewayLogs) {
        logs.one.append(event("f", "r")).await.unwrap();
        let mut tries = 0..5;
        loop {
            let leased = next(&logs.one, SHORT).await;
            if logs.one.renew(&[leased.lease], LONG).await.unwrap() == [true] {
                break;
            }
            // Allow several tries, because on a busy host a short lease may expire before it is
            // renewed.
            assert!(tries.next().is_some(), "no lease is renewed");
        }
        let later = logs.other.lease(want(1, LONG, SHORT + MOMENT)).await;
        assert!(later.unwrap().is_empty(), "its first lease is over by now");
    }

    async fn functions_take_turns_and_can_be_left_out(logs: GatewayLogs) {
        for n in 0..5 {
            let request_id = format!("r-{n}");
            logs.one.append(event("busy", &request_id)).await.unwrap();
        }
        logs.one.append(event("calm", "r")).await.unwrap();
        let mut besides = want(1, LONG, MOMENT);
        besides.skip = BTreeSet::from([key("busy"), key("calm")]);
        let none = logs.one.lease(besides).await.unwrap();
        assert!(none.is_empty());
        let both = logs.one.lease(want(2, LONG, WAIT)).await.unwrap();
        let functions = both.iter().map(|event| event.entry.function.clone());
        let functions: BTreeSet<_> = functions.collect();
        assert_eq!(functions, BTreeSet::from([key("busy"), key("calm")]));
    }

    async fn a_waiting_dispatcher_gets_new_events(logs: GatewayLogs) {
        let waiting = {
            let log = logs.other.clone();
            tokio::spawn(async move { log.lease(want(1, LONG, WAIT)).await })
        };
        logs.one.append(event("f", "r")).await.unwrap();
        let leased = waiting.await.unwrap().unwrap();
        assert_eq!(leased.len(), 1);
    }

    async fn no_event_is_given_to_two_dispatchers(logs: GatewayLogs) {
        const EVENTS: usize = 60;
        let all_taken = Arc::new(AtomicUsize::new(0));
        let dispatcher = |log: &TestLog| {
            let (log, all_taken) = (log.clone(), Arc::clone(&all_taken));
            tokio::spawn(async move {
                let mut taken = Vec::new();
                // Tolerate a few empty responses, because on a busy host the log may briefly have
                // nothing to lease before all events are leased.
                let mut pauses = 0..10;
                loop {
                    let leased = log.lease(want(7, LONG, SHORT)).await.unwrap();
                    let is_over = all_taken.fetch_add(leased.len(), SeqCst) >= EVENTS;
                    if leased.is_empty() && (is_over || pauses.next().is_none()) {
                        return taken;
                    }
                    taken.extend(leased.into_iter().map(|event| event.entry.request_id));
                }
            })
        };
        for n in 0..EVENTS {
            let log = if n % 2 == 0 { &logs.one } else { &logs.other };
            log.append(event("f", &format!("r-{n}"))).await.unwrap();
        }
        let dispatchers = [&logs.one, &logs.other, &logs.one].map(dispatcher);
        let mut taken = Vec::new();
        for dispatcher in dispatchers {
            taken.extend(dispatcher.await.unwrap());
        }
        let different: BTreeSet<_> = taken.iter().collect();
        assert_eq!((taken.len(), different.len()), (EVENTS, EVENTS));
    }

    /// Generates a test for each case.
    macro_rules! contract {
    ($($case:ident,)*) => {
        mod cases {
            $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $case() {
                super::with_controller(super::$case).await;
            })*
        }
    };
}

    contract! {
        an_event_is_kept_once_for_each_request_id,
        an_event_of_the_largest_size_is_kept,
        a_retry_is_due_at_its_time,
        an_event_comes_again_when_its_lease_is_over,
        a_renewed_lease_is_held,
        functions_take_turns_and_can_be_left_out,
        a_waiting_dispatcher_gets_new_events,
        no_event_is_given_to_two_dispatchers,
    }
}
