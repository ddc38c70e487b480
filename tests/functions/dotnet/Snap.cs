using System;
using System.Collections.Generic;
using System.Security.Cryptography;
using System.Threading.Tasks;
using Amazon.Lambda.Core;

namespace Functions {
    public class Snap {
        readonly string init = string.Concat(Numbers());
        readonly List<string> hooks = new List<string>();

        public Snap() {
            SnapshotRestore.RegisterBeforeSnapshot(() => Hook("before"));
            SnapshotRestore.RegisterAfterRestore(() => Hook("after"));
        }

        static string[] Numbers() {
            return new[] { Guid.NewGuid().ToString(), RandomNumberGenerator.GetInt32(int.MaxValue).ToString() };
        }

        ValueTask Hook(string name) {
            if (Environment.GetEnvironmentVariable("FAIL") == name) throw new ArgumentException("no way");
            hooks.Add(name);
            return default(ValueTask);
        }

        public Dictionary<string, object> Handle(string input) {
            if (input == "exit") Environment.Exit(1);
            return new Dictionary<string, object> { { "init", init }, { "hooks", hooks }, { "random", Numbers() } };
        }
    }
}
