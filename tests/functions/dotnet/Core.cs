// The parts of Amazon.Lambda.Core that the function uses, as its assembly declares them: the real one is on NuGet alone.
using System;
using System.Collections.Generic;
using System.IO;
using System.Threading.Tasks;

namespace Amazon.Lambda.Core {
    public static class SnapshotRestore {
        static readonly List<Func<ValueTask>> before = new List<Func<ValueTask>>(), after = new List<Func<ValueTask>>();

        public static void RegisterBeforeSnapshot(Func<ValueTask> hook) { before.Add(hook); }
        public static void RegisterAfterRestore(Func<ValueTask> hook) { after.Add(hook); }
        internal static void CopyBeforeSnapshotCallbacksToRegistry(Action<Func<ValueTask>> add) { before.ForEach(add); }
        internal static void CopyAfterRestoreCallbacksToRegistry(Action<Func<ValueTask>> add) { after.ForEach(add); }
    }

    public interface ILambdaLogger {
        void Log(string message);
        void LogLine(string message);
        void LogError(Exception exception, string message, params object[] args);
    }

    public interface IClientContext {
        IDictionary<string, string> Custom { get; }
        IDictionary<string, string> Environment { get; }
    }

    public interface ILambdaContext {
        string AwsRequestId { get; }
        IClientContext ClientContext { get; }
        string FunctionName { get; }
        string FunctionVersion { get; }
        string InvokedFunctionArn { get; }
        ILambdaLogger Logger { get; }
        string LogGroupName { get; }
        string LogStreamName { get; }
        int MemoryLimitInMB { get; }
        TimeSpan RemainingTime { get; }
    }

    public interface ILambdaSerializer {
        T Deserialize<T>(Stream requestStream);
        void Serialize<T>(T response, Stream responseStream);
    }

    [AttributeUsage(AttributeTargets.Method | AttributeTargets.Assembly)]
    public sealed class LambdaSerializerAttribute : Attribute {
        public LambdaSerializerAttribute(Type serializerType) { SerializerType = serializerType; }
        public Type SerializerType { get; set; }
    }
}
