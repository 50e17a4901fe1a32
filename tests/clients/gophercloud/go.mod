module ringstead.test/gophercloud

go 1.23.0

require github.com/gophercloud/gophercloud/v2 v2.8.0
