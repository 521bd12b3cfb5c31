package slurm

import (
	"reflect"
	"testing"
)

// The last job of an array has the array's ID, for which scontrol prints all its jobs.
func TestStatusOfAJobInAnArray(t *testing.T) {
	const text = `JobId=71 ArrayJobId=7 ArrayTaskId=0 JobName=a
   JobState=PENDING Reason=Resources
   NodeList=(null)

JobId=7 ArrayJobId=7 ArrayTaskId=1 JobName=my NodeList=x
   JobState=RUNNING Reason=None
   Requeue=1 Restarts=1 BatchFlag=2 Reboot=0
   ReqNodeList=n9 ExcNodeList=(null)
   NodeList=n[2-3]
   BatchHost=n1
   StdOut=/home/my runs/out
`
	got, err := parseStatus(text, "7")
	want := status{isBatch: true, mayRequeue: true, firstNode: "n1", nodes: []string{"n2", "n3"}, output: "/home/my runs/out"}
	if err != nil || !reflect.DeepEqual(got, want) || !got.lacksFirstNode() {
		t.Errorf("status %+v, error %v; want %+v", got, err, want)
	}
	if got, err := parseStatus(text, "71"); err == nil {
		t.Errorf("a pending job has the status %+v", got)
	}
}
