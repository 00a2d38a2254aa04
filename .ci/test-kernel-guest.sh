#!/bin/sh
# The service in the virtual machine of test-kernel.sh: run /command in a login session, and hand the results to the host.
set -eu
stty -F /dev/ttyS1 -opost cols 120
status=0
TERM=dumb runuser --login tester --command 'bash /command' >/dev/ttyS1 2>&1 || status=$?
stty -F /dev/ttyS1 -opost # waits until the port has sent everything
mount -t 9p -o trans=virtio,msize=512000 results /mnt
cp -R --preserve=timestamps /home/tester/meshproof/reports /mnt
echo $status >/mnt/status
