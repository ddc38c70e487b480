export type ErrorKind = "unreachable" | "expired" | "denied" | "missing" | "transient" | "other";

/** An error response, in the shape of the AWS SDK's exceptions. */
export class ApiError extends Error {
  readonly $metadata: { httpStatusCode: number };

  constructor(name: string, message: string, httpStatusCode: number) {
    super(message);
    this.name = name;
    this.$metadata = { httpStatusCode };
  }
}

export function classifyError(error: unknown): ErrorKind {
  if (!(error instanceof Error)) return "other";
  const status = (error as Partial<ApiError>).$metadata?.httpStatusCode ?? 0;
  // Each browser has its own message for a failed connection. 502 and 504 come from a load balancer.
  if (error instanceof TypeError && /fetch|network|load failed/i.test(error.message)) return "unreachable";
  if (status === 502 || status === 504) return "unreachable";
  if (/^(ExpiredToken|InvalidClientTokenId|UnrecognizedClient|InvalidAccessKeyId)/.test(error.name)) return "expired";
  if (/^(AccessDenied|AuthorizationError)/.test(error.name)) return "denied";
  if (/NotFound|NoSuch|DoesNotExist/.test(error.name) || error.message.endsWith("does not exist")) return "missing";
  return status >= 500 || status === 429 || /Throttling|Timeout/.test(error.name) ? "transient" : "other";
}

/** Returns a `catch` handler that turns errors of these kinds into undefined. */
export const ignore =
  (...kinds: ErrorKind[]) =>
  (error: unknown) => {
    if (!kinds.includes(classifyError(error))) throw error;
    return undefined;
  };
