// Invokes a function over gRPC and follows its log: go generate && go run . FUNCTION JSON
package main

//go:generate ../../../scripts/tool buf generate

import (
	"context"
	"encoding/base64"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"

	hearthv1 "example/gen/hearth/v1"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: go run . FUNCTION JSON")
	}
	tls := must(credentials.NewClientTLSFromFile(os.Getenv("AWS_CA_BUNDLE"), ""))
	_, address, _ := strings.Cut(os.Getenv("AWS_ENDPOINT_URL"), "://")
	connection := must(grpc.NewClient(address, grpc.WithTransportCredentials(tls), grpc.WithDisableServiceConfig()))
	defer connection.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	keys := os.Getenv("AWS_ACCESS_KEY_ID") + ":" + os.Getenv("AWS_SECRET_ACCESS_KEY")
	ctx = metadata.AppendToOutgoingContext(ctx,
		"authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte(keys)),
		"x-amz-security-token", os.Getenv("AWS_SESSION_TOKEN"))

	invocation := hearthv1.NewInvocationClient(connection)
	request := &hearthv1.InvokeRequest{FunctionName: os.Args[1], Payload: []byte(os.Args[2])}
	fmt.Printf("response: %s\n", must(invocation.Invoke(ctx, request)).Payload)

	groups := &hearthv1.TailLogsRequest{LogGroups: []string{"/aws/lambda/" + os.Args[1]}}
	tail := must(hearthv1.NewLogServiceClient(connection).TailLogs(ctx, groups))
	must(tail.Recv()) // The first response says that the log is being followed.
	parts := must(invocation.InvokeStream(ctx, request))
	part := must(parts.Recv())
	for ; part.GetEnd() == nil; part = must(parts.Recv()) {
		fmt.Printf("streamed: %s\n", part.GetPayload())
	}
	for {
		for _, event := range must(tail.Recv()).Events {
			fmt.Println("log:", strings.TrimSpace(event.Message))
			if strings.HasPrefix(event.Message, "REPORT RequestId: "+part.GetEnd().RequestId) {
				return
			}
		}
	}
}
