//! All limits that a user or operator can hit, each with its source. The source is the Lambda
//! service model or the "Lambda quotas" page of AWS's guide, unless the comment names another.

/// Smallest memory of a function, MB.
pub const MEMORY_MIN_MIB: u32 = 128;
/// Largest memory of a function, MB.
pub const MEMORY_MAX_MIB: u32 = 10_240;
/// The default memory of a function, in MB.
pub const MEMORY_DEFAULT_MIB: u32 = 128;
/// Memory at which a function has one whole vCPU, MB. "At 1,769 MB, a function has the equivalent
/// of one vCPU."
pub const MEMORY_PER_VCPU_MIB: u32 = 1_769;
/// The default timeout of a function, in seconds.
pub const TIMEOUT_DEFAULT_S: u32 = 3;
/// Longest timeout that an operator can allow, seconds. It is AWS's limit.
pub const TIMEOUT_MAX_S: u32 = 1_800;
/// Largest memory of a function with a capacity provider, MB.
pub const MANAGED_MEMORY_MAX_MIB: u32 = 32_768;
/// Longest timeout of a function with a capacity provider, seconds. Only events and batches of event
/// source mappings get all of it.
pub const MANAGED_TIMEOUT_MAX_S: u32 = 5_400;
/// Longest synchronous invocation of a function with a capacity provider, seconds.
pub const MANAGED_SYNC_TIMEOUT_MAX_S: u32 = 900;
/// The largest `PerExecutionEnvironmentMaxConcurrency`.
pub const SLOTS_MAX: u32 = 1_600;
/// The timeout of a sandbox's init phase when it does not run as part of an invocation, in
/// milliseconds.
pub const INIT_TIMEOUT_MS: u64 = 10_000;
/// Longest init phase for provisioned concurrency, milliseconds, unless the function's timeout is
/// longer. "The time limit is 130 seconds or the configured function timeout (maximum 900 seconds),
/// whichever is higher."
pub const PROVISIONED_INIT_TIMEOUT_MS: u64 = 130_000;
/// The default size of a function's /tmp, in MB.
pub const EPHEMERAL_STORAGE_DEFAULT_MIB: u32 = 512;
/// Largest /tmp, MB.
pub const EPHEMERAL_STORAGE_MAX_MIB: u32 = 10_240;
/// Maximum number of layers of a function.
pub const LAYERS_MAX: usize = 5;
/// Largest synchronous request payload, bytes.
pub const SYNC_REQUEST_MAX_BYTES: usize = 6_291_456;
/// Largest synchronous response payload, bytes. Recorded from AWS: 6 MiB and 100 bytes.
pub const SYNC_RESPONSE_MAX_BYTES: usize = 6_291_556;
/// "Maximum response payload size for streamed responses: 200 MB."
pub const STREAMED_RESPONSE_MAX_BYTES: usize = 200 << 20;
/// Largest asynchronous request payload, bytes.
pub const ASYNC_REQUEST_MAX_BYTES: usize = 1_048_576;
/// Retries of an event after function errors: the default, and the maximum that a function may set.
/// "Lambda retries function errors twice"; `MaximumRetryAttempts` is 0 to 2 in the service model.
pub const EVENT_RETRIES_MAX: u32 = 2;
/// Lowest maximum event age that a function may set, seconds: `MaximumEventAgeInSeconds` in the
/// service model.
pub const EVENT_AGE_MIN_S: u32 = 60;
/// Maximum age of an event in the queue, and the default, seconds. "up to 6 hours".
pub const EVENT_AGE_MAX_S: u32 = 21_600;
/// Wait before the first retry after a function error, milliseconds. The wait before the second is
/// twice as long. "with a one-minute wait between the first two attempts, and two minutes between
/// the second and third attempts".
pub const EVENT_RETRY_DELAY_MS: u64 = 60_000;
/// Shortest wait after a throttle or system error, milliseconds. "from 1 second after the first
/// attempt to a maximum of 5 minutes".
pub const EVENT_BACKOFF_MIN_MS: u64 = 1_000;
/// Longest wait after a throttle or system error, milliseconds.
pub const EVENT_BACKOFF_MAX_MS: u64 = 300_000;
/// The default maximum number of queued or leased messages per target. The operator can change it.
/// This limit is Hearth's own, because AWS documents no limit for events.
pub const MESSAGES_PER_TARGET_DEFAULT: u32 = 1_000_000_000;
/// The maximum size of the message log in bytes where the size of the disk is not known, as in a
/// simulation. This limit is Hearth's own.
pub const MESSAGE_LOG_BYTES_DEFAULT: u64 = 256 << 20;
/// The fixed overhead in bytes that each message counts for, in addition to its payload and
/// details. This value is Hearth's own, and bounds the number of small messages in the log.
pub const MESSAGE_ENTRY_BYTES: u64 = 512;
/// The maximum number of messages that one request to the message log may change. This limit is
/// Hearth's own.
pub const MESSAGE_CHANGES_MAX: usize = 1_000;
/// The maximum number of requests that a gateway sends to a controller in one call.
pub const BATCH_REQUESTS_MAX: usize = 256;
/// Longest id of a message, bytes. Hearth's own limit; a UUID has 36.
pub const MESSAGE_ID_MAX_BYTES: usize = 64;
/// Longest error message of a dead letter, bytes. "ErrorMessage (String): The first 1 KB of the
/// error message."
pub const DEAD_LETTER_MESSAGE_MAX_BYTES: usize = 1_024;
/// The maximum number of invocations of one function in one chain of requests, for recursive loop
/// detection. "If a function is invoked by the same triggering event more than 16 times, Lambda
/// will stop the next invocation".
pub const CHAIN_RUNS_MAX: u32 = 16;
/// The maximum number of distinct functions that recursive loop detection tracks in one chain of
/// requests. This limit is Hearth's own, and keeps the trace header short. A loop of more functions
/// is not detected.
pub const CHAIN_FUNCTIONS_MAX: usize = 64;
/// The maximum length of an event's trace header, in bytes. This limit is Hearth's own, and leaves
/// room for the longest chain of functions that loop detection tracks.
pub const TRACE_ID_MAX_BYTES: usize = 1_024;
/// Largest archive in a request, bytes.
pub const ZIPPED_MAX_BYTES: usize = 52_428_800;
/// Largest unpacked code and layers together, bytes.
pub const UNZIPPED_MAX_BYTES: u64 = 262_144_000;
/// Maximum number of entries in an archive. Hearth's own limit: it bounds the work for a hostile
/// archive.
pub const ZIP_ENTRIES_MAX: usize = 100_000;
/// Largest container image unpacked, bytes. "Container image code package size: 10 GB (maximum
/// uncompressed image size)".
pub const IMAGE_MAX_BYTES: u64 = 10 * 1024 * 1024 * 1024;
/// Maximum number of files, directories and links in all layers of an image. Hearth's own limit: it
/// bounds the work for a hostile image.
pub const IMAGE_ENTRIES_MAX: u64 = 1_000_000;
/// Maximum number of layers of a container image. Source: Docker's own limit.
pub const IMAGE_LAYERS_MAX: usize = 127;
/// Largest manifest of a container image, bytes. "Registries SHOULD enforce some limit": 4 MiB,
/// from the OCI specification.
pub const IMAGE_MANIFEST_MAX_BYTES: usize = 4 * 1024 * 1024;
/// Largest request to the control API, bytes (base64 of the largest archive and the document around
/// it).
pub const CONTROL_REQUEST_MAX_BYTES: usize = 70_167_211;
/// The maximum size of a control API request that carries no zip archive, in bytes. This limit is
/// Hearth's own, and is many times the size of the largest policy or environment.
pub const DOCUMENT_REQUEST_MAX_BYTES: usize = 2 << 20;
/// Largest environment, bytes of its JSON.
pub const ENVIRONMENT_MAX_BYTES: usize = 4_096;
/// Largest client context, bytes of base64.
pub const CLIENT_CONTEXT_MAX_BYTES: usize = 3_583;
/// Log bytes returned with `LogType=Tail`.
pub const LOG_TAIL_BYTES: usize = 4_096;
/// Largest resource policy of a function, version or alias, bytes. "Function resource-based policy:
/// 20 KB".
pub const POLICY_MAX_BYTES: usize = 20_480;
/// Maximum number of tags of one resource.
pub const TAGS_MAX: usize = 50;
/// Maximum number of roles of an account. Source of this limit and the next ones: "IAM and AWS STS
/// quotas" of IAM's guide.
pub const IAM_ROLES_MAX: usize = 1_000;
/// Maximum number of users of an account.
pub const IAM_USERS_MAX: usize = 5_000;
/// Maximum number of groups of an account.
pub const IAM_GROUPS_MAX: usize = 300;
/// Maximum number of customer managed policies in an account.
pub const IAM_POLICIES_MAX: usize = 1_500;
/// Maximum number of versions of a customer managed policy.
pub const IAM_POLICY_VERSIONS_MAX: usize = 5;
/// Maximum number of policies attached to one role, user or group.
pub const IAM_ATTACHED_MAX: usize = 10;
/// Maximum number of groups of a user.
pub const IAM_GROUPS_PER_USER_MAX: usize = 10;
/// Maximum number of access keys of a user.
pub const IAM_KEYS_PER_USER_MAX: usize = 2;
/// Longest managed policy, characters, without white space.
pub const IAM_POLICY_MAX_CHARS: usize = 6_144;
/// Maximum total length of a role's inline policies, in characters.
pub const IAM_INLINE_ROLE_MAX_CHARS: usize = 10_240;
/// Maximum total length of a user's inline policies, in characters.
pub const IAM_INLINE_USER_MAX_CHARS: usize = 2_048;
/// Maximum total length of a group's inline policies, in characters.
pub const IAM_INLINE_GROUP_MAX_CHARS: usize = 5_120;
/// The maximum length of a role's trust policy, in characters. AWS's default quota is 2,048, which
/// can be raised to this value on request.
pub const IAM_TRUST_MAX_CHARS: usize = 4_096;
/// Longest policy in a request for a session, characters.
pub const SESSION_POLICY_MAX_CHARS: usize = 2_048;
/// A role's default maximum session duration, in seconds.
pub const SESSION_DEFAULT_S: u32 = 3_600;
/// Longest session, seconds.
pub const SESSION_MAX_S: u32 = 43_200;
/// Default page size of IAM's list operations.
pub const IAM_LIST_DEFAULT: usize = 100;
/// Concurrent executions of an account, unless the operator sets another number.
pub const ACCOUNT_CONCURRENCY_DEFAULT: u32 = 1_000;
/// The minimum number of an account's concurrent executions that must stay unreserved.
pub const UNRESERVED_MIN: u32 = 100;
/// The default number of sandboxes that a function may add within [`SCALE_OUT_SPAN_MS`]. The
/// operator can change it. AWS allows each function "1,000 execution environment instances every 10
/// seconds", refilled continuously.
pub const SCALE_OUT_DEFAULT: u32 = 1_000;
/// The time window of the scale-out rate limit [`SCALE_OUT_DEFAULT`], in milliseconds.
pub const SCALE_OUT_SPAN_MS: u64 = 10_000;
/// Requests per second for each unit of concurrency, unless the operator sets another number. "10
/// times your concurrency".
pub const REQUESTS_PER_UNIT_DEFAULT: u32 = 10;
/// Code storage of an account, bytes (75 GB), unless the operator sets another size.
pub const CODE_STORAGE_DEFAULT_BYTES: u64 = 80_530_636_800;
/// Maximum number of open file descriptors of a sandbox.
pub const SANDBOX_DESCRIPTORS: u64 = 1_024;
/// Maximum number of processes and threads of a sandbox.
pub const SANDBOX_PIDS: u32 = 1_024;

/// The maximum size of a command in the metadata Raft log, in bytes. This limit is Hearth's own. It
/// fits the largest Secrets Manager value (65,536 bytes) after base64 encoding and encryption,
/// together with its document.
pub const COMMAND_MAX_BYTES: usize = 163_840;
/// The maximum total size of the metadata of one function's published versions and aliases, in
/// bytes. This limit is Hearth's own. It exists because a function is stored as one document, which
/// every gateway and worker receives in full. There is room for about 3,000 versions, or 400 with
/// the largest environments.
pub const PUBLISHED_MAX_BYTES: usize = 2 * 1024 * 1024;
/// Default page size of `ListFunctions`.
pub const LIST_DEFAULT: usize = 50;
/// The maximum number of requests for one function that may wait in one gateway. This limit is
/// Hearth's own. It equals the default concurrency limit of an account, so that a burst can wait
/// for its cold starts while a larger flood is rejected.
pub const QUEUE_PER_FUNCTION: usize = 1_000;
/// The maximum payload of one frame between a gateway and a worker, in bytes. This limit is
/// Hearth's own. Large payloads are split into frames so that a 6 MB payload never delays small
/// ones for long.
pub const FRAME_BYTES: usize = 65_536;
/// The duration of a worker's lease (TTL_w), in milliseconds. A worker that could not renew its
/// lease for this long stops accepting invocations of functions with reserved concurrency.
pub const WORKER_LEASE_MS: u64 = 30_000;

/// Log groups of a Live Tail session: "You can include up to 10 log groups."
pub const TAIL_GROUPS_MAX: usize = 10;
