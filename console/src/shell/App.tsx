import { Spinner } from "@cloudscape-design/components";
import { Suspense, use, useState } from "react";
import { useIsConnected } from "@/api/connection";
import type { Startup } from "@/auth/signIn";
import { SignInPage } from "@/auth/SignInPage";
import { Loading } from "@/ui/states";
import { Shell } from "./Shell";
import "./shell.css";

export function App({ startup }: { startup: Promise<Startup> }) {
  const isConnected = useIsConnected();
  return (
    <>
      <Suspense fallback={<Loading />}>
        <SessionGate startup={startup} />
      </Suspense>
      {!isConnected && (
        <div className="reconnecting" role="alert">
          <Spinner /> The gateway is not responding. Reconnecting…
        </div>
      )}
    </>
  );
}

function SessionGate({ startup }: { startup: Promise<Startup> }) {
  const initial = use(startup);
  const [isSignedIn, setIsSignedIn] = useState(initial.isSignedIn);
  return isSignedIn ? <Shell /> : <SignInPage notice={initial.notice} onSignedIn={() => setIsSignedIn(true)} />;
}
