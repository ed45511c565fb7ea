# shellcheck shell=bash
# Set-up and assertions of migrate-from-minio.md. A second Sarsen stands in for MinIO.

# Starts the source of the migration, with two buckets, their settings and a user.
start_old_store() {
    local key
    MINIO_USER=operator MINIO_PASSWORD=the-old-secret
    SARSEN_ROOT_PASSWORD=$MINIO_PASSWORD sarsen server --address 127.0.0.1:9100 /mnt/old > old.log 2>&1 &
    eventually curl -fs http://127.0.0.1:9100/minio/health/cluster
    export MC_HOST_seed=http://$MINIO_USER:$MINIO_PASSWORD@127.0.0.1:9100
    sarsen mb seed/photos seed/website
    sarsen version enable seed/photos
    sarsen quota set seed/photos --size 10GiB
    sarsen anonymous set download seed/website
    for key in photos/a.jpg photos/b.jpg website/index.html; do echo first | sarsen pipe "seed/$key"; done
    sarsen tag set seed/photos/a.jpg team=red
    sarsen admin user add seed alice alice-secret
    sarsen admin policy attach seed readwrite --user alice
}

# Asserts that settings, tags and users have arrived, then leaves work for the last pass.
check_presync_and_change_old_store() {
    sarsen version info new/photos | grep enabled
    sarsen tag list new/photos/a.jpg | grep red
    curl -fs http://127.0.0.1:9000/website/index.html
    MC_HOST_alice=http://alice:alice-secret@127.0.0.1:9000 sarsen cat alice/photos/a.jpg
    echo later | sarsen pipe old/photos/a.jpg
    sarsen rm old/photos/b.jpg
}

# Asserts that the quota and all versions have arrived, then leaves work for the rollback.
check_cutover_and_change_new_store() {
    sarsen quota info new/photos | grep 10GiB
    diff <(sarsen ls -r --versions old/photos) <(sarsen ls -r --versions new/photos)
    echo newer | sarsen pipe new/photos/a.jpg
    echo added | sarsen pipe new/photos/c.jpg
    echo moved | sarsen pipe new/website/home.html
    sarsen rm new/website/index.html
}

# Leaves the drives of a real MinIO with one object.
fill_and_stop_minio() {
    export MINIO_ROOT_USER=operator MINIO_ROOT_PASSWORD=the-old-secret
    MINIO_UPDATE=off MINIO_BROWSER=off minio server --address 127.0.0.1:9100 '/mnt/drive{1...4}' > old.log 2>&1 &
    local pid=$!
    export MC_HOST_seed=http://$MINIO_ROOT_USER:$MINIO_ROOT_PASSWORD@127.0.0.1:9100
    eventually curl -fs http://127.0.0.1:9100/minio/health/cluster
    eventually sarsen mb seed/photos
    echo first | sarsen pipe seed/photos/a.jpg
    kill $pid
    wait $pid
}
