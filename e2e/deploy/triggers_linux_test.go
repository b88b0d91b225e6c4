package deploy

import "testing"

// TestTriggersCompose runs deploy/compose/triggers.yaml on a real engine.
func TestTriggersCompose(t *testing.T) {
	const (
		compose = "docker compose -f triggers.yaml "
		broker  = compose + "exec -T leasemq broker "
	)
	g := newDockerGuide(t, guideSetting(t, "LEASEMQ_DOCKER_HOST"), newClone(t))
	g.dir += "/deploy/compose"
	g.sh(compose + "up --wait")
	g.sendOrder("fail")
	g.sendOrder("hello")
	g.await(compose + "logs function | grep 'handled hello'")
	g.await(broker + "queue peek orders-dead | grep fail")

	// The emulator ends as it would after a crash. The restart policy brings it back.
	g.container = g.sh(compose + "ps -q function")
	_, _ = g.try("docker exec " + g.container + ` sh -c 'for p in /proc/[0-9]*; do
	if [ "$(cat $p/comm)" = aws-lambda-rie ]; then kill -QUIT ${p#/proc/}; fi
done'`) // can end with the container
	g.await("docker inspect -f '{{.RestartCount}}' " + g.container + " | grep -x 1")
	g.sendOrder("again")
	g.await(compose + "logs function | grep 'handled again'")
}
