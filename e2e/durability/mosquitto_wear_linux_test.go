package durability

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// bytesWritten flushes a disk, and returns how much its device has been given, including the file system's journal. The
// counter in /proc/PID/io can be far too high, because it counts a whole folio of the page cache for each small write.
func bytesWritten(t *testing.T, disk *harness.LoopDisk) int64 {
	const sectorsField, sectorBytes = 6, 512
	disk.Sync()
	var info unix.Stat_t
	if err := unix.Stat(disk.Dir, &info); err != nil {
		t.Fatal(err)
	}
	stat, err := os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(info.Dev), unix.Minor(info.Dev)))
	if err != nil {
		t.Fatal(err)
	}
	sectors, err := strconv.ParseInt(strings.Fields(string(stat))[sectorsField], 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	return sectors * sectorBytes
}

// The load is that of a home: 100 devices, 2,000 retained topics, and 20 messages a second to a persistent subscriber.
// A third of the messages are retained, and half have QoS 1.
func TestImportedAutosaveSparesAnSDCard(t *testing.T) {
	tier.Integration(t)
	const devices, topics, perSecond, maxGBPerDay = 100, 2000, 20, 2
	disk := harness.NewLoopDisk(t)
	n := newAutosaveSetup(t).start("--memory-limit", "1GiB", "--data", disk.Dir+"/data")
	var clients []*harness.MQTTClient
	for i := range devices {
		clients = append(clients, harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: fmt.Sprint(i), NoKeepAlive: true}))
	}
	random := harness.NewRand(t)
	reading := func(topic int, retain bool) harness.Publication {
		return harness.Publication{Topic: fmt.Sprint("tele/", topic), Body: harness.RandomText(random, 100), Retain: retain}
	}
	for i := range topics {
		clients[i%devices].MustPublish(t, reading(i, true))
	}
	subscriber := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "subscriber", Expiry: 3600})
	subscriber.Subscribe(t, "tele/#", 1)
	for range topics {
		subscriber.Next(t)
	}

	before := bytesWritten(t, disk)
	began := time.Now()
	tick := time.Tick(time.Second / perSecond)
	for i := range perSecond * harness.SoakOr(40, 900) {
		<-tick
		topic := random.IntN(topics)
		c := clients[topic%devices]
		if m := reading(topic, i%3 == 0); i%2 == 0 {
			c.MustPublish(t, m)
		} else if err := c.Write(m.Packet()); err != nil {
			t.Fatal(err)
		}
		subscriber.Next(t)
	}
	gbPerDay := float64(bytesWritten(t, disk)-before) / 1e9 * 24 / time.Since(began).Hours()
	t.Logf("the broker writes %.2f GB a day", gbPerDay)
	if gbPerDay > maxGBPerDay {
		t.Errorf("want at most %d GB", maxGBPerDay)
	}
}
